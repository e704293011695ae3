"""Consistent backups of a running cluster, and their restoration into a new one.

Read `file.py` first, which defines the format, and then `create.py` and `restore.py`.
"""
