"""The `kvorum` and `clerk` commands. Only this package parses arguments or prints."""
