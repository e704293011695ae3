"""Multi-version key storage: rows on disk and memtables in memory. It is independent of LMDB.

Read `keyspace.py` first.
"""
