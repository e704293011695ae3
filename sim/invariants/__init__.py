"""Invariant checkers for simulations, and for the client histories of real clusters.

Read `core.py` first, which checks Raft's safety properties.
"""
