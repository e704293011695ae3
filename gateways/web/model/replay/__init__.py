"""Builds the page's slow-motion replays of an election or a write.

A replay shows what a node or a message reported, or what Raft implies from it. Everything else is
unknown. For example, a heartbeat implies that its sender was the leader of its term. A replay never
assumes that two nodes had the same state, and never computes the effect of a message.

- evidence.py keeps what the nodes and the supervisor have reported.
- steps.py selects the messages that belong to one election or write, and groups them into steps.
- states.py looks up each node's state at each step.

All times are microseconds on the gateway's monotonic clock.
"""
