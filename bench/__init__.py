"""Benchmarks. `python -m kvorum.bench` lists them, and `support/` has what they share.

Read `quick/` first, which `make bench` runs, and then `load.py`, which generates its load.
"""
