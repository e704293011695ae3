"""The replicated state machine of one region: keys, client sessions, leases and their expiry."""
