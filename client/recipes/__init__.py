"""Coordination recipes, which clients build from keys, leases, transactions and watches.

Read lock.py first. It acquires and releases locks and semaphores, and election.py builds on it.
lock_state.py has their state.

- cache.py keeps a local copy of a prefix, which cache_contents.py holds.
- queue/ and scheduler/ run jobs. Both call the application through runners/, and monitoring/ reads
  their state.
- The recipes share base.py (helpers that wait for the cluster), common.py (those that never wait),
  patience.py (deadlines) and background.py (tasks and threads).
"""
