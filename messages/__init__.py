"""Messages, shared records and their encodings. This package imports no other part of Kvorum.

Read `peer.py` first, for the messages of Raft. `client.py` has those of clerks, and `local.py`
those between the actors of one node.
"""
