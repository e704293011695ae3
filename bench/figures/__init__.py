"""Data series and plots for docs/benchmarks.

Read `sweeps.py` first.
"""
