"""The client's transport: sockets around `kv/client`, driven by threads or by asyncio."""
