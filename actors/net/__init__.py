"""Sockets, listeners, peer connections and their encryption."""
