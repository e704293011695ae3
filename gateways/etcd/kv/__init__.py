"""The KV service: range reads, writes and transactions."""
