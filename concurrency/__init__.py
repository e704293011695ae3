"""Threads, tasks and forks inside an application's process, whose habits Kvorum does not control.

The application may fork, patch `threading` with gevent, run tasks eagerly or raise an exception in
a signal handler. The client and the jobs handle all of that through this package.

Read forks.py first. threads.py and tasks.py start background work, and groups.py waits for it.
relay.py calls the application for threads that must not wait for it. errors.py raises a stored
exception without keeping the application's frames alive.
"""
