"""Measures clusters that have more data than memory.

Read `__main__.py` first.
"""
