"""Recovers a cluster, or one region, that has lost its quorum for good.

Read `rebuild.py` first for a cluster, and `region.py` for a region.
"""
