"""The Clerk actor's network I/O, in a threaded and an asyncio variant.

Both connect the sans-IO client logic in `kv/clerk` to ZeroMQ sockets.

Read `threaded.py` first.
"""
