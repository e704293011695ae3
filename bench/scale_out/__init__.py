"""Compares the throughput of sharded clusters with that of three unsharded nodes.

Read `__main__.py` first.
"""
