"""The closed-loop load generator behind `kvorum bench`, which the comparisons in bench/ use too.

Each client has one operation in flight. Clients share connections. Each connection is an AsyncClerk
that is warmed up before the clock starts.

plan.py describes a load, and divides it between processes. processes.py starts those, and each of
them runs clients.py, or watches.py for a load of watches. measurements.py records the latencies.
keys.py writes the keys that a load reads, and removes its keys afterwards. tasks.py runs
operations concurrently.
"""
