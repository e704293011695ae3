"""The durable job queue, and its workers.

Read keys.py first. It lays out the keys that store a job.

- queue.py and job.py are what the application calls, and job_ids.py names new jobs.
- errors.py has the exception of a `take` that times out.
- worker.py runs a handler for each job, and dispatcher.py makes its decisions without I/O.
- claimer.py claims jobs with the requests that claims.py builds, and attempt.py ends an attempt.
- idleness.py tracks a worker's place among the idle ones, so that a new job can wake it.
- surveys.py decides when to look for the jobs of dead workers.
- backoff.py has the pauses after failures.
- mixed.py has the job for a handler that blocks while its clerk is async, or the reverse.
"""
