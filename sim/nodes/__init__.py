"""Simulates whole nodes and their clerks.

Read `simulation.py` first.
"""
