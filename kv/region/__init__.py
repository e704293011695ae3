"""The request path of one region: proposals, reads, watches and compaction.

Read region.py first.
"""
