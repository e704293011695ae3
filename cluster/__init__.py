"""Runs and operates clusters: supervision, membership changes, recovery and test clusters."""
