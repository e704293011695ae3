"""Deterministic simulation testing: seeded fault injection, and the invariants it checks.

Read `runner.py` first, and then `core/`, the simplest of the three simulations.
"""
