"""A cluster's files and processes on this machine, and the socket of their supervisor."""
