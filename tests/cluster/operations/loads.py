"""Clients that run until they are killed: `python -m tests.cluster.operations.loads LOAD URL`."""

import asyncio
import json
import sys
from base64 import b64encode
from collections.abc import Awaitable, Callable
from http.client import HTTPConnection
from itertools import count
from typing import Any

from kvorum import AsyncClerk, op

MODEST_CLIENTS, MODEST_PAUSE_S = 20, 0.2


async def repeat(call: Callable[[int], Awaitable[object]], tasks: int = 1) -> None:
    numbers = count()

    async def loop() -> None:
        for number in numbers:
            await call(number)

    await asyncio.gather(*(loop() for _ in range(tasks)))


async def modest(url: str) -> None:
    async def shop(clerk: AsyncClerk) -> None:
        for number in count():
            await clerk.put(f"carts/{number}", "milk")
            await clerk.get(f"carts/{number}")
            await asyncio.sleep(MODEST_PAUSE_S)

    clerks = [AsyncClerk(url, name=f"shop{each}", timeout=None) for each in range(MODEST_CLIENTS)]
    await asyncio.gather(*map(shop, clerks))


async def search(url: str) -> None:
    """Scan for keys that do not exist, which keeps a node busy however slow this process is."""
    clerk = AsyncClerk(url, timeout=None)
    await repeat(lambda _: clerk.call(op.page("bulk/", min_mod_revision=2**40)), tasks=8)


async def scan(url: str) -> None:
    clerk = AsyncClerk(url, timeout=None)

    async def read_all(_number: int) -> None:
        async for _ in clerk.scan("bulk/"):
            pass

    await repeat(read_all)


async def put_many(url: str) -> None:
    clerk = AsyncClerk(url, timeout=None)
    values = {f"load/{number}": bytes(200) for number in range(1_000)}
    await repeat(lambda _: clerk.put_many(values))


async def get(url: str) -> None:
    clerk = AsyncClerk(url, timeout=None)
    await repeat(lambda number: clerk.get(f"user{number}"), tasks=50)


async def etcd(address: str) -> None:
    connection = HTTPConnection(address)

    def post(path: str, body: object, **headers: str) -> Any:  # noqa: ANN401 - any response
        connection.request("POST", path, json.dumps(body), headers)
        return json.load(connection.getresponse())

    token = post("/v3/auth/authenticate", {"name": "reporter", "password": "secret"})["token"]
    keys = {"key": b64encode(b"bulk/").decode(), "range_end": b64encode(b"bulk0").decode()}
    while True:
        assert post("/v3/kv/range", keys | {"keys_only": True}, Authorization=token)["kvs"]


if __name__ == "__main__":
    asyncio.run(globals()[sys.argv[1]](sys.argv[2]))
