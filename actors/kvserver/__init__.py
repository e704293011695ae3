"""The KVServer actor, in actor.py, and its helpers."""
