"""Sharing and limiting the work of logins."""

import asyncio
import threading

from kvorum.gateways.etcd.services import hashing
from kvorum.gateways.etcd.services.hashing import Hashing

TIMEOUT_S = 30


class Logins:
    """Logins that do not finish until `may_finish` is set."""

    def __init__(self) -> None:
        self.hashed: list[str] = []
        self.may_finish = threading.Event()
        self._hashing = Hashing()

    async def start(self, connection: str, password: str) -> asyncio.Task[str]:
        async def work() -> str:
            self.hashed.append(password)
            assert self.may_finish.wait(TIMEOUT_S)
            return f"token for {password}"

        call = asyncio.create_task(self._hashing.run(connection, password, work))
        await asyncio.sleep(0)
        return call

    async def expire(self, connection: str, password: str) -> None:
        call = await self.start(connection, password)
        call.cancel()
        await asyncio.wait([call])


def test_identical_logins_share_a_running_hash_even_if_its_caller_has_given_up():
    logins = Logins()

    async def run() -> None:
        await logins.expire("a", "right")
        calls = [await logins.start(connection, "right") for connection in "aab"]
        other = await logins.start("a", "other")
        logins.may_finish.set()
        assert await asyncio.gather(*calls) == ["token for right"] * 3
        assert await other == "token for other"
        later = await logins.start("a", "right")
        await later

    asyncio.run(run())
    assert logins.hashed == ["right", "other", "right"]


def test_cancelling_a_login_does_not_give_its_connection_another_thread():
    logins = Logins()

    async def run() -> None:
        for guess in ("first", "second", "third"):
            await logins.expire("a", guess)
        last = await logins.start("a", "last")
        logins.may_finish.set()
        await last

    asyncio.run(run())
    assert logins.hashed == ["first", "last"]


def test_logins_that_are_abandoned_while_they_wait_for_a_thread_are_not_hashed(monkeypatch):
    monkeypatch.setattr(hashing, "JOBS_MAX", 2)
    logins = Logins()

    async def run() -> None:
        for connection in "abcdef":
            await logins.expire(connection, f"guess {connection}")
        calls = [await logins.start(connection, "right") for connection in "gh"]
        logins.may_finish.set()
        assert await asyncio.gather(*calls) == ["token for right"] * 2

    asyncio.run(run())
    assert set(logins.hashed) == {"guess a", "guess b", "right"}
