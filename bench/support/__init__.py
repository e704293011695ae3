"""What several benchmarks share. Every other module and package in `bench/` is one benchmark.

Read `systems/` first, which starts the clusters that most of them measure.
"""
