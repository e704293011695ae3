"""Decides which nodes hold the replicas of each region (Raft group) of a sharded space.

The decisions are recorded in a catalog, which is replicated by the system region.
docs/internals/regions.md has the protocols. Read placement.py first.

On every node:

placement.py       connects the other parts to the node's replica of the system region
peers.py           makes the node's replicas match the catalog
reports.py         measures them for the controller
copy_rounds.py     makes the copy for a split or a merge catch up with the writes
notice_relay.py    carries the notices with which regions finish transactions
refusals.py        reports a stall if the node keeps refusing users
zones.py           gets the node's zone into the catalog
settings.py        has the thresholds, which the controller also uses

On the system region's leader:

controller.py      observes, and then runs the four policies in order of priority
observer.py        builds the read-only view in view.py, and owns every timer
change_policy.py   continues the moves, splits, merges and deletions that have begun
repair_policy.py   places new regions, and replaces failed replicas
size_policy.py     starts splits and merges, with the limits in sizing.py
balance_policy.py  spreads leaders and replicas, with the algorithms in balance.py
capacity.py        tracks what each node can still take on during one run, and what must wait
monitor.py         describes the regions and the decisions, for the metrics and the log
exposure.py        counts the zones and hosts whose loss would stop a region

There, and in clients:

health.py          defines a region's leader, size and health, given its replicas' reports
"""
