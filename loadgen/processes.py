"""Runs a load in this process, or in several that start at the same moment.

A worker and its parent share a pipe. The worker sends `READY`, and starts when the parent answers.
It then sends its numbers of operations, and finally its `Measurement` or its error. A second
message from the parent ends the run early, and so does the parent's death.
"""

import multiprocessing
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection, wait

from ..client import KvorumError, Target
from ..platforms.signals import stop_signals
from .clients import PROGRESS_S, run_plan
from .measurements import Measurement, merge
from .plan import Hooks, Load, Plan

READY, START, STOP = "ready", "start", "stop"


def run_load(load: Load, target: Target, hooks: Hooks) -> Measurement:
    """Run a load to its end. Afterwards, none of its operations is in flight.

    Raises:
        KvorumError: See `run_plan`. It also means that a worker process has died.
    """
    plans = load.plans()
    if len(plans) == 1:
        return run_plan(plans[0], target, hooks)
    with _workers(plans, target) as pipes:
        outcomes = _follow(pipes, hooks)
    for outcome in outcomes:
        if isinstance(outcome, KvorumError):
            raise outcome
    return merge(outcome for outcome in outcomes if isinstance(outcome, Measurement))


@contextmanager
def _workers(plans: list[Plan], target: Target) -> Iterator[list[Connection]]:
    spawning = multiprocessing.get_context("spawn")
    workers, pipes = [], []
    try:
        for plan in plans:
            pipe, workers_end = spawning.Pipe()
            worker = spawning.Process(target=_work, args=(plan, target, workers_end))
            with _ignoring_stop_signals():  # a worker inherits that, and leaves them to its parent
                worker.start()
            workers.append(worker)
            pipes.append(pipe)
            workers_end.close()
        yield pipes
    finally:
        for worker in workers:
            worker.kill()
            worker.join()


@contextmanager
def _ignoring_stop_signals() -> Iterator[None]:
    handlers = {number: signal.signal(number, signal.SIG_IGN) for number in stop_signals()}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _follow(pipes: list[Connection], hooks: Hooks) -> list[Measurement | KvorumError]:
    """Start the workers together, and return their outcomes. If one fails, stop the others."""
    outcomes = {pipe: first for pipe in pipes if (first := _receive(pipe)) != READY}
    _tell(pipes, START)
    if not outcomes:
        hooks.on_start()
    operations = dict.fromkeys(pipes, 0)
    is_stopping = False
    while running := [pipe for pipe in pipes if pipe not in outcomes]:
        has_failed = any(isinstance(outcome, KvorumError) for outcome in outcomes.values())
        if not is_stopping and (has_failed or hooks.should_stop()):
            is_stopping = True
            _tell(running, STOP)
        for pipe in wait(running, PROGRESS_S):
            assert isinstance(pipe, Connection)
            message = _receive(pipe)
            if isinstance(message, int):
                operations[pipe] = message
            else:
                outcomes[pipe] = message
        with suppress(OSError):  # the terminal is gone
            hooks.on_progress(sum(operations.values()))
    return [each for each in outcomes.values() if isinstance(each, Measurement | KvorumError)]


def _receive(pipe: Connection) -> object:
    try:
        return pipe.recv()
    except EOFError, OSError:
        return KvorumError("a process of the load generator has died")


def _tell(pipes: list[Connection], message: str) -> None:
    for pipe in pipes:
        with suppress(OSError):  # that worker has ended
            pipe.send(message)


def _work(plan: Plan, target: Target, parent: Connection) -> None:
    def wait_for_start() -> None:
        parent.send(READY)
        parent.recv()

    with suppress(EOFError, BrokenPipeError):  # the parent has died
        try:
            parent.send(run_plan(plan, target, Hooks(wait_for_start, parent.send, parent.poll)))
        except KvorumError as error:
            parent.send(error)
