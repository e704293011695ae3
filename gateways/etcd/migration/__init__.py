"""Imports an etcd snapshot, from a file or from a running etcd (decision 0081).

Read `importing.py` first.
"""


class MigrationError(Exception):
    """The source cannot be read, or the cluster cannot take its data."""
