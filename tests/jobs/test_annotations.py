"""Python evaluates annotations on demand, so an application's may name undefined types."""

from threading import Event
from typing import TYPE_CHECKING

from kvorum import Codec
from kvorum.jobs import Queue, Scheduler
from tests.support.waiting import DEADLINE_S

if TYPE_CHECKING:
    from kvorum.jobs import Job, Run

    type Count = int


def encode(value: Count) -> bytes:
    return str(value).encode()


def decode(data: bytes) -> Count:
    return int(data)


def test_a_handler_and_its_codec_may_name_undefined_types(clerk):
    handled = Event()

    def handle(_job: Job[Count]) -> None:
        handled.set()

    queue = Queue(clerk.with_codec(Codec(encode, decode)), "annotated")
    with queue.work(handle, background=True):
        queue.put(1)
        assert handled.wait(DEADLINE_S)


def test_a_scheduled_job_may_name_an_undefined_type(clerk):
    has_run = Event()

    def job(_run: Run) -> None:
        has_run.set()

    with Scheduler(clerk) as scheduler:
        scheduler.every(0.1, name="annotated")(job)
        assert has_run.wait(DEADLINE_S)
