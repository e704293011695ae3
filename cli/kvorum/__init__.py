"""The `kvorum` command, which starts and operates clusters.

Read `main.py` first, which lists the subcommands.
"""
