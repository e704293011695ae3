"""What the command `clerk` does, verb by verb."""
