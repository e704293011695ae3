"""Benchmarks. `python -m kvorum.bench` lists them, and `support/` has what they share.

Read `quick/` first, which `make bench` runs, and then the package `loadgen/`, which generates its
load and that of `kvorum bench`.
"""
