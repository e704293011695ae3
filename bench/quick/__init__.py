"""The benchmark of `make bench`.

Read `__main__.py` first.
"""
