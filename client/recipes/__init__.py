"""Coordination recipes, which clients build from keys, leases, transactions and watches.

Read lock.py first. It acquires and releases locks and semaphores, and election.py builds on it.

- cache.py keeps a local copy of a prefix, which cache_contents.py holds.
- queue/ and scheduler/ run jobs. Both call the application through runners/, and monitoring/ reads
  their state.
- The recipes share base.py (helpers that wait for the cluster), common.py (those that never wait)
  and background.py (tasks and threads).
"""
