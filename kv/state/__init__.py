"""The replicated state machine of one region: keys, sessions, leases and the replicated clock."""
