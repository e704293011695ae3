"""A node's process: its start, its phases, and the wiring of its actors.

wiring.py             Opens the data, and creates and connects the actors. Start here.
process.py            Runs the threads of one phase, and handles signals.
ports.py              Opens the ports, and reports the status until the node can serve.
web_gateway.py        Runs the web gateway beside the actors.

Before it serves, a node may pass through these phases:

moved.py              It has a new address, and may be a copy of another node.
bootstrap.py          It has no data, and finds out whether its cluster exists.
repair.py             Its data is damaged, and it fetches a replacement.

It checks and reports on itself with:

limits.py             The limits of the operating system that would keep it from working.
resources.py          Its use of memory, CPU time, files and disk.
reported_settings.py  Its version and main settings.
"""
