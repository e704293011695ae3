"""The replicated state machine of one region: keys, client sessions, leases and their expiry.

Read machine.py first. A read runs against view.py, and a write against write_txn.py. Skip sharded/
unless you work on sharded spaces.
"""
