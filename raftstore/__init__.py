"""The sans-IO host of a node's Raft groups. The Raft actor and the simulator both run it."""
