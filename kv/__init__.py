"""The key-value store's logic, without sockets, clocks, threads or disks.

commands/ defines what clients can do, state/ applies it, region/ and server/ handle requests on a
node, and clerk/ sends them. Read commands/put.py first, and then state/machine.py.

A *space* is a named, independent set of keys. A *region* is one Raft group. A *turn* is one
iteration of the event loop that drives this code.
"""
