"""The node-wide logic of the KVServer actor, which all regions (Raft groups) on a node share.

Read server.py first.
"""
