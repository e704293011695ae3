"""`clerk queue`."""

import json

from kvorum.cli.output import ExitCode
from kvorum.jobs import Queue
from kvorum.jobs.common import process_name


def test_queues_are_listed_inspected_and_repaired(cluster, run):
    with cluster.clerk(30) as db:
        queue = Queue(db, "app/mails", max_attempts=1)
        dead, _, ready = queue.put_many([b"\xff\x1b", "running", "ready"])
        queue.put("later", delay=3_600, id="reminder")
        queue.take().fail("first line\nlast line")
        job = queue.take()
        Queue(db, "app/bulk").put_many(["job"] * 1_200)

        _, *rows = run("queue", "list", "app/")[1].decode().splitlines()
        assert [row.split() for row in rows] == [
            ["app/bulk", "1,200", "0", "0", "0"],
            ["app/mails", "1", "1", "1", "1"],
        ]
        _, *rows = run("queue", "jobs", "app/mails")[1].decode().splitlines()
        assert [row.split()[1] for row in rows] == ["running", "ready", "delayed"]
        assert [process_name() in row for row in rows] == [True, False, False]
        running = json.loads(run("queue", "jobs", "app/mails", "--json")[1].splitlines()[0])
        assert running["worker"] == process_name() and running["claimed_at"]
        assert len(run("queue", "jobs", "app/bulk", "--json")[1].splitlines()) == 100
        assert run("queue", "dead", "app/mails")[1].endswith(b"\n    first line\n    last line\n")
        assert json.loads(run("queue", "dead", "app/mails", "--json")[1])["value_base64"] == "/xs="

        assert run("queue", "retry", "app/mails")[0] == ExitCode.INVALID
        assert run("queue", "retry", "app/mails", "--all")[1] == f"retried {dead}\n".encode()
        code, output, *_ = run("queue", "cancel", "app/mails", job.id, ready)
        assert (code, output) == (ExitCode.NOT_FOUND, f"deleted {ready}\n".encode())
        assert run("queue", "purge", "app/mails")[1] == b"deleted 2 jobs\n"
        job.done()
        db.delete_prefix("app/")


def test_dead_letters_are_discarded_without_the_waiting_jobs(clerk, run):
    queue = Queue(clerk, "discarded", max_attempts=1)
    first, _, _, waiting = queue.put_many(["job"] * 4)
    for _ in range(3):
        queue.take().fail()

    assert run("queue", "discard", "discarded")[0] == ExitCode.INVALID
    assert run("queue", "discard", "discarded", first, waiting)[0] == ExitCode.NOT_FOUND
    assert run("queue", "discard", "discarded", "--all")[1] == b"deleted 2 dead letters\n"
    assert queue.counts() == (1, 0, 0, 0)
    clerk.delete_prefix("discarded//")


def test_a_waiting_job_is_listed_with_the_headline_of_its_error(cluster, run):
    with cluster.clerk(30) as db:
        queue = Queue(db, "retries")
        queue.put("job")
        queue.take().fail(ValueError("bad address\nsee the log"))
        assert run("queue", "jobs", "retries")[1].endswith(b"  ValueError: bad address\n")
        db.delete_prefix("retries/")
