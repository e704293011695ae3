"""Deterministic simulation testing: seeded fault injection, and the invariants it checks."""
