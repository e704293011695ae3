"""Benchmarks. Run them with `python -m kvorum.bench.NAME`; docs/benchmarks lists them."""
