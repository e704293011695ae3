"""What a clerk needs only because a named space may be sharded (docs/internals/regions.md).

Read calls.py first. two_phase_commit.py commits a transaction across regions.
"""
