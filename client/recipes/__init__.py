"""Coordination recipes built on the public client API, such as locks, queues and schedulers.

The blocking modules are generated from their `async_` twins.
"""
