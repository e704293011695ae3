"""Exceptions that are copied from a child process."""

import io
import json
import pickle
import subprocess
import threading
from email.message import Message
from traceback import format_exception
from urllib.error import HTTPError

import pytest

from kvorum.jobs.runners.child_errors import ErrorCopy, ErrorRebuilder


def local_error() -> Exception:
    class LocalError(KeyError):
        def __init__(self, *, lock: object) -> None:
            super().__init__(lock)

    return LocalError(lock=threading.Lock())


def printed(error: BaseException) -> list[str]:
    lines = "".join(format_exception(error)).splitlines()
    return [line for line in lines if line.strip(" |^~")]


@pytest.mark.parametrize(
    ("error", "base"),
    [
        (FileNotFoundError(2, "missing", "file"), FileNotFoundError),
        (SyntaxError("bad", ("file", 1, 1, "text")), SyntaxError),
        (json.JSONDecodeError("bad", "{", 1), json.JSONDecodeError),
        (subprocess.CalledProcessError(1, ["ls"]), subprocess.CalledProcessError),
        (HTTPError("url", 404, "missing", Message(), io.BytesIO()), OSError),
        (ExceptionGroup("both", [ValueError(1), local_error()]), ExceptionGroup),
        (local_error(), KeyError),
    ],
)
def test_a_copy_prints_like_the_original(error, base):
    cause = ValueError("cause")
    cause.__context__ = error
    cause.add_note("a note")
    with pytest.raises(base):
        raise error from cause
    copy = ErrorRebuilder().rebuild(pickle.loads(pickle.dumps(ErrorCopy.of(error))))
    assert isinstance(copy, base) and printed(copy) == printed(error)
