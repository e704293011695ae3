"""Durable storage for the Raft log, the state and snapshots. Only this package imports lmdb.

Read `log.py` first, and then `state.py`.
"""
