"""Recovers a cluster, or one region, that has lost its quorum for good."""
