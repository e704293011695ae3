"""Benchmarks. Run them with `python -m kvorum.bench.NAME`; docs/reference/benchmarks lists them.

Read `load.py` first, which generates the load for most of them.
"""
