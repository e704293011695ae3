"""Runs and operates clusters.

Each subpackage does one kind of thing to a cluster:

launch/      Starts the processes of its nodes, and keeps them running.
embedded/    Decides when an application's own node is created, started and stopped.
files/       Locks, reads and deletes its files on this machine, and starts no process.
status/      Reports what it is doing, and changes nothing.
doctor/      Looks for what may go wrong with it, and gives advice.
operations/  Changes it when an operator asks: its members, its processes or its key.
recovery/    Replaces it, or one of its regions, after the quorum is lost for good.
deployment/  Generates the files that install it on other hosts.

`handle.py` finds a cluster on this machine, and `control.py` is the protocol of its supervisor.
`testing.py` and `pytest_plugin.py` run temporary clusters for an application's tests.

Read `launch/supervisor.py` first, which is what `python launcher.py up` runs.
"""
