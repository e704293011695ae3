"""Simulates a sharded space whose regions split and move, on the nodes of sim/nodes/.

Read `simulation.py` first.
"""
