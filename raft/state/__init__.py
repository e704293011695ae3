"""The data structures of a Raft server: its state, log, follower progress and quorums."""
