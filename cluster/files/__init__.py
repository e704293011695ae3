"""Locks, reads and deletes a cluster's files on this machine.

Read `data_directory.py` first.
"""
