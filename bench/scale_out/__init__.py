"""Compares the throughput of sharded clusters with that of three unsharded nodes.

`timed` runs real processes, and `counted` runs the same loads in the virtual time of `model`.
"""
