"""Job IDs sort by time, but do not need the clock to be unique."""

from unittest.mock import patch

from kvorum.jobs.queue import job_ids


def id_at(now_ms: int) -> str:
    with patch.object(job_ids, "time") as clock:
        clock.time_ns.return_value = now_ms * 1_000_000
        return job_ids.new_job_id()


def test_ids_sort_by_time():
    ids = [id_at(2**exponent) for exponent in range(46)]

    assert ids == sorted(ids)


def test_ids_of_the_same_moment_differ():
    assert len({id_at(1_000) for _ in range(100)}) == 100
