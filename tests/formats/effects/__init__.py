"""Pins the effects of commands: stored logs, with digests of the results and the state.

A script in scripts/ drives recorder.py, once for each feature level, to write a sample (sample.py).
From then on only the stored bytes count. The test applies them to replicas.py, and compares what
observers.py sees after each entry with the stored digests.
"""
