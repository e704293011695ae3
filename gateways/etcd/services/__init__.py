"""etcd's services other than KV, such as Watch, Lease and Auth, and the state that they share.

Read `table.py` first, which maps each method to its handler.
"""
