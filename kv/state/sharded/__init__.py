"""The replicated state that only sharded spaces need (docs/internals/regions.md).

Read two_phase_commit.py first: a region prepares and commits its part of a transaction there.
"""
