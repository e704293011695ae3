"""Compares an embedded node with Redis, SQLite and Postgres, as a store, a lock and a queue.

Read `__main__.py` first.
"""
