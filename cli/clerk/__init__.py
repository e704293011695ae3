"""The `clerk` command, which reads and writes keys from a shell.

Read `main.py` first, which lists the subcommands.
"""
