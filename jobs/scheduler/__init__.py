"""The scheduler, which runs each firing of a job in one of many processes.

Read scheduler.py first. The application defines its jobs there.

- schedules.py computes when a job fires.
- firings.py has a job's stored state, and the rules that change it.
- keys.py lays out the keys that hold this state, and reads and writes them.
- runs.py claims the firings that are due, and runs them.
"""
