"""Consistent backups of a running cluster, and their restoration into a new one.

Read `file.py` first, which defines the format, and then `create.py` and `restore.py`.
`merge.py` and `selective.py` write a backup, or a part of it, to a cluster that keeps serving.
`users.py` decides which users and roles a restore or a merge adds.
`catalog.py` names, chooses and prunes the backups in a directory or a bucket.
"""
