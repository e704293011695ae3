"""Simulates a cluster of bare Raft cores, with their disks, clients and faults.

Read `simulation.py` first.
"""
