"""What connects a Raft core with the other actors of its node; a simulated node uses it too."""
