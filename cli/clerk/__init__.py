"""The `clerk` command, which reads and writes keys from a shell."""
