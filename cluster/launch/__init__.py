"""Starts nodes, keeps them running, and creates a cluster from them.

Read `supervisor.py` first.
"""
