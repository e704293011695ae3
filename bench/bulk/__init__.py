"""Measures clusters that hold a lot of data.

Read `__main__.py` first.
"""
