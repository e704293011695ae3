"""The job that every queue runs. It only records how long it has waited."""

import struct
import time
from array import array
from pathlib import Path
from typing import Any

VALUE_BYTES = 100

_TIME = struct.Struct("d")
_LOG = Path("started")  # in the working directory, which all processes share


def new_job() -> bytes:
    """Return a job's value, which holds the current time."""
    return _TIME.pack(time.monotonic()).ljust(VALUE_BYTES)


def run_job(value: bytes) -> None:
    """Append the job's waiting time to the log, without syncing it."""
    with _LOG.open("ab", buffering=0) as log:
        log.write(_TIME.pack(time.monotonic() - _TIME.unpack_from(value)[0]))


def handle_job(job: Any) -> None:  # noqa: ANN401 - a Kvorum job
    run_job(job.value)


def clear_log() -> None:
    _LOG.write_bytes(b"")


def count_started() -> int:
    return _LOG.stat().st_size // _TIME.size


def waiting_times() -> list[float]:
    return array("d", _LOG.read_bytes()).tolist()
