"""The threads, sockets and clocks that run the sans-IO cores. Only this package imports zmq."""
