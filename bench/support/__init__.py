"""The benchmarks' charts, which need matplotlib.

Read `svg.py` first.
"""
