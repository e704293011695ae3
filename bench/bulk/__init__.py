"""Times the operations that move all of a cluster's data.

Read `__main__.py` first.
"""
