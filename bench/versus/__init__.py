"""Compares Kvorum with etcd.

Read `workloads.py` first, which defines the rows.
"""
