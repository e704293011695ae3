"""A node that an application starts with `kvorum.open` (decision 0078).

Read `api.py` first.
"""
