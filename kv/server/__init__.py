"""The core of the KVServer actor: the state that a node has once, however many regions it hosts."""
