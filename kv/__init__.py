"""The key-value store's logic, without sockets, clocks, threads or disks.

commands/ defines what clients can do, state/ applies it, region/ and server/ handle requests on a
node, and client/ sends them.
"""
