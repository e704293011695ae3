"""Handlers for jobs and scheduled runs whose first attempt spans an outage.

Each attempt appends its number to a file that is named after the job. The first one then waits for
the file "outage", and ends as the job's name says.
"""

import asyncio
from pathlib import Path

from tests.support.waiting import async_until, pause, until

TIME_LIMIT_S = 3


def blocking(directory: Path, claim) -> None:
    name = _record(directory, claim)
    if name:
        until(_signal_for(directory, name).exists)
        if name == "block":
            with claim:
                assert claim.is_lost
        else:
            _end(directory, name, claim)


async def coroutine(directory: Path, claim) -> None:
    name = _record(directory, claim)
    if name:
        await async_until(_signal_for(directory, name).exists)
        if name == "block":
            async with claim:
                assert claim.is_lost
        elif name == "hang":
            _look(directory, claim)
            await asyncio.Event().wait()
        elif ending := _end(directory, name, claim):
            await ending


def _record(directory: Path, claim) -> str | None:
    """Record an attempt. Return the job's name if this is the first one."""
    name: str = claim.name if hasattr(claim, "scheduled_at") else claim.id
    with (directory / name).open("a") as file:
        is_first = file.tell() == 0
        print(claim.attempt, file=file)
    return name if is_first else None


def _signal_for(directory: Path, name: str) -> Path:
    return directory / ("looked" if name == "unaware" else "outage")


def _look(directory: Path, claim) -> None:
    assert claim.is_lost
    (directory / "looked").touch()


def _end(directory: Path, name: str, claim):
    if name == "unaware":
        return None
    _look(directory, claim)
    if name.startswith("late"):
        pause(TIME_LIMIT_S)  # a coroutine thus ends before its time limit is noticed
    match name:
        case "check" | "late check":
            claim.check()
        case "cancel":
            raise asyncio.CancelledError
        case "hang":
            until((directory / "stopped").exists)
        case "done" | "fail" | "requeue":
            return getattr(claim, name)()
    return None
