"""Decides which nodes host the replicas of each region (Raft group) of a sharded space.

The decisions are recorded in a catalog, which is replicated by the cluster's main Raft group, the
system region. docs/internals/regions.md has the protocols. Read placement.py first.

On every node:

placement.py       connects the other parts to the node's replica of the system region
peers.py           makes the node's replicas match the catalog
reports.py         measures them for the controller

On the system region's leader:

controller.py      observes, and then runs the four policies in order of priority
observer.py        builds the read-only view in view.py, and owns every timer
change_policy.py   continues the moves, splits, merges and deletions that have begun
repair_policy.py   places new regions, and replaces failed peers
size_policy.py     starts splits and merges, with the limits in sizing.py
balance_policy.py  spreads leaders and peers, with the algorithms in balance.py
capacity.py        tracks what each node can still take on during one run
"""
