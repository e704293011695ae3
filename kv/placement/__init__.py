"""Decides which nodes host the replicas of each region (Raft group) of a sharded space.

The decisions are recorded in a catalog, which is replicated by the cluster's main Raft group, the
system region. docs/internals/regions.md has the protocols. Read placement.py first.

controller.py  runs on the system region's leader, and decides what to split and move
balance.py     chooses which node should get a replica or a leader
peers.py       runs on every node, and makes its replicas match the catalog
placement.py   connects controller.py and peers.py to the node's replica of the system region
reports.py     measures a node's replicas for the controller
"""
