"""The threads, ZeroMQ sockets and clocks that run the sans-IO Raft and key-value cores."""
