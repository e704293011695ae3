"""Benchmarks. `make bench` runs the first one, and `python -m kvorum.bench` lists them all.

Read `quick.py` first, and then `load.py`, which generates the load for most of them.
"""
