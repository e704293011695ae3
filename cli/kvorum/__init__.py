"""The `kvorum` command, which starts and operates clusters."""
