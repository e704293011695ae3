"""Coordination recipes built on the public client API: lock, election, queue and cache.

The blocking modules are generated from their `async_` twins.
"""
