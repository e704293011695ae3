"""Adapters that start each benchmarked system, such as etcd, and run a load generator on it.

Read `base.py` first, which defines what an adapter does.
"""
