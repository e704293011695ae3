"""Runs and operates clusters: supervision, membership changes, recovery and test clusters.

Read `launch/supervisor.py` first, which is what `python launcher.py up` runs.
"""
