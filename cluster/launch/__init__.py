"""Starts the processes of nodes, keeps them running, and bootstraps a cluster from them.

Read `supervisor.py` first.
"""
