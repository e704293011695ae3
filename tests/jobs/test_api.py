"""The names of `kvorum.jobs`, and the arguments of its constructors."""

import pydoc
import subprocess
import sys

import pytest

from kvorum import AsyncClerk, Clerk, jobs
from kvorum.jobs import AsyncQueue, AsyncScheduler, Queue, Scheduler
from tests.support.waiting import until


@pytest.mark.parametrize("name", jobs.__all__)
def test_help_works_for_every_public_name(name):
    assert pydoc.render_doc(getattr(jobs, name))


@pytest.mark.parametrize(
    ("cls", "clerk_type", "message"),
    [
        (Queue, AsyncClerk, "^Queue needs an instance of Clerk, not AsyncClerk; use AsyncQueue "),
        (AsyncQueue, Clerk, "^AsyncQueue needs an instance of AsyncClerk, not Clerk; use Queue "),
        (Scheduler, AsyncClerk, "not AsyncClerk; use AsyncScheduler "),
        (AsyncScheduler, Clerk, "not Clerk; use Scheduler "),
    ],
)
def test_the_wrong_kind_of_clerk_names_the_class_to_use(cls, clerk_type, message):
    with pytest.raises(TypeError, match=message):
        cls(clerk_type(), "name")


@pytest.mark.parametrize("cls", [Queue, AsyncQueue, Scheduler, AsyncScheduler])
def test_the_first_argument_must_be_a_clerk(cls):
    for argument in "kvorum://127.0.0.1:7101", None, Clerk().admin:
        with pytest.raises(TypeError, match=f"not {type(argument).__name__}; pass one as its"):
            cls(argument, "name")


def test_a_frozen_application_cannot_use_child_processes(clerk, monkeypatch):
    monkeypatch.setattr(sys, "frozen", True, raising=False)
    monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: pytest.fail("a child was started"))
    queue, scheduler = Queue(clerk, "frozen"), Scheduler(clerk, "frozen")

    with pytest.raises(ValueError, match=r"PyInstaller.*omit processes=True"):
        queue.work(repr, processes=True, background=True)
    with pytest.raises(ValueError, match="PyInstaller"):
        scheduler.every(1, processes=True)
    with pytest.raises(ValueError, match="PyInstaller"):
        scheduler.cron("@daily", processes=True)

    queue.put("job")
    with queue.work(repr, background=True):
        until(lambda: not any(queue.counts()))
