"""Runs a node's Raft groups, without I/O. The Raft actor and the simulator both drive it.

Read `store.py` first, and then `peer.py`, which drives one group.
"""
