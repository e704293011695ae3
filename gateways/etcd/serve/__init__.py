"""`kvorum etcd serve`, which takes the place of the etcd binary (decision 0032).

Read `member.py` first.
"""
