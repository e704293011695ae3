"""Marker files: small files that each record one fact for a later start, or for another process.

marker.py          `Marker`, through which all of them are read and written.
first_start.py     No cluster has used this data directory yet.
key_generation.py  The newest cluster key that has been used here.
embedded.py        An embedded node must stay down, or needs a new supervisor.
last_address.py    Where a node last ran.
outdated.py        A node is an outdated copy.
failed_entry.py    A node could not apply a log entry.
"""
