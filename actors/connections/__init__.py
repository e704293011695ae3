"""A node's listeners, and its connections to clients and to other nodes."""
