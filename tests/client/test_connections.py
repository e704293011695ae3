"""Limits on the number of connections in one process."""

import resource
import subprocess
import sys
from collections.abc import Iterator

import pytest

from kvorum.actors.clerk.connections import WRITABLE, Connections
from kvorum.client import Target
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key
from kvorum.kv.commands.get import Get
from kvorum.messages.client import LINEARIZABLE
from kvorum.messages.errors import ErrorCode
from tests.support.waiting import DEADLINE_S

NO_SERVER = "127.0.0.1:1"
CLERKS = 1_100
"""More than libzmq's default socket limit."""

DESCRIPTORS = 4 * CLERKS


@pytest.fixture
def many_descriptors() -> Iterator[None]:
    """Raise the descriptor limit, or skip the test if that is not allowed."""
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, hard_limit))
    except ValueError:
        pytest.skip(f"no more than {hard_limit} file descriptors are allowed here")
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft_limit, hard_limit))


@pytest.mark.slow
@pytest.mark.usefixtures("many_descriptors")
def test_a_process_may_have_a_thousand_clerks():
    """With libzmq's default socket limit, the last ones could never connect."""
    get = encode(Get(Key(b"key")))
    connected: list[int] = []
    clerks = [Connections(Target([NO_SERVER], None), connected.append, id) for _ in range(CLERKS)]
    for clerk in clerks:
        clerk.core.read(LINEARIZABLE, ReadCall(None, get, float("inf")))
        clerk.step()
        clerk.flush()
    for clerk in clerks:
        clerk.close()
    assert len(connected) == CLERKS


WITHOUT_DESCRIPTORS = """
import asyncio, os, resource
from contextlib import suppress
from kvorum import AsyncClerk, Clerk, NotApplied, Unavailable, op

def use_up():
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (128, most))
    with suppress(OSError):
        while True:
            os.dup(0)

async def report(candidates, call):
    for clerk in candidates:
        use_up()
        try:
            await call(clerk)
        except Unavailable:
            continue  # a descriptor happened to be free
        except NotApplied as error:
            return print(error.message)

async def main():
    async_clerks = [AsyncClerk("127.0.0.1:1", timeout=0.2) for _ in range(9)]
    clerks = [Clerk("127.0.0.1:1", timeout=0.2) for _ in range(18)]
    with suppress(Unavailable):
        clerks[0].get("k")  # libzmq aborts if it cannot start its threads
    await report(async_clerks, lambda clerk: clerk.get("k"))
    await report(clerks[1:9], lambda clerk: clerk.put("k", "v"))
    await report(clerks[9:], lambda clerk: asyncio.wrap_future(clerk.submit(op.put("k", "v"))))

asyncio.run(main())
"""


@pytest.mark.slow
def test_running_out_of_file_descriptors_is_reported_at_once():
    process = subprocess.run(
        [sys.executable, "-c", WITHOUT_DESCRIPTORS],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert process.stdout.splitlines() == 3 * [ErrorCode.NO_DESCRIPTOR.message], process.stderr


def test_a_connection_that_drops_right_after_connecting_counts_as_unreachable(monkeypatch):
    connections = Connections(Target([NO_SERVER]), lambda _: None, lambda _: None, diagnose=False)
    unreachable = []
    monkeypatch.setattr(connections.core, "on_unreachable", lambda to, _: unreachable.append(to))
    try:
        connections._send(NO_SERVER, b"buffered until the socket connects")
        (connection,) = connections._by_endpoint.values()
        monkeypatch.setattr(connection, "events", lambda: WRITABLE)

        connections.receive(None)
    finally:
        connections.close()

    assert unreachable == [NO_SERVER]
