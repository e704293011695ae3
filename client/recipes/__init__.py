"""Coordination recipes, which clients build from keys, leases, transactions and watches.

Read lock.py first. It acquires and releases locks and semaphores, and election.py builds on it.
lock_state.py has their state. cache.py keeps a local copy of a prefix, in cache_contents.py.

The recipes share base.py (helpers that wait for the cluster), common.py (those that never wait) and
deadline.py (timeouts). The package jobs/ uses those three as well.
"""
