"""Hosts a node's Raft groups, without I/O. The Raft actor and the simulator both drive it."""
