"""The simulated world of Raft cores: servers, disks, users and faults."""
