"""Runners call the application's functions, for both the queue's worker and the scheduler.

Read calls.py first. It defines what a runner is asked to do, and what it reports.

A runner makes one call at a time, and can be aborted. There are two kinds:

- inline.py calls the function in this process, on a thread or in a task.
- process.py calls it in a child process. child_process.py starts and kills that process,
  child_main.py is its program, and channel.py has the messages between the two. proxies.py forwards
  the child's calls on a job to the parent, and guardian.py kills the child if the parent dies.

child_logging.py and child_errors.py bring a child's log records and exceptions to the parent.
stacks.py finds out where a call hangs. signals.py turns SIGTERM and Ctrl-C into a graceful stop.
"""
