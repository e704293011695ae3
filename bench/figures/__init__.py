"""Data series and plots for docs/reference/benchmarks.

Read `sweeps.py` first.
"""
