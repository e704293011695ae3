"""Compares the throughput of sharded clusters with that of three unsharded nodes.

`timed` runs real processes, and `counted` counts the work per operation in `model`.
"""
