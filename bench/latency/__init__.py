"""Compares latencies on emulated disks and networks that are as slow as real ones.

Read `__main__.py` first.
"""
