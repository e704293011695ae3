"""A client of a node's etcd port. It uses the JSON API, which needs no gRPC library."""

import asyncio
import json
from base64 import b64decode, b64encode
from collections.abc import AsyncGenerator
from contextlib import aclosing, closing, suppress
from http import HTTPStatus
from typing import Any

import h11

from ..client import OutcomeUnknown, Unavailable, key_range, to_bytes
from .clients import GROUPS, Client
from .history import Operation, Version, Write
from .testbed import ETCD_USER

Json = dict[str, Any]

TIMEOUT_S = 3.0


class EtcdClient(Client):
    """Sends each request once, because the etcd protocol cannot deduplicate a retry."""

    _token = ""

    def pick_group(self) -> tuple[str, str]:
        return "", self.rng.choice(GROUPS)

    async def send(self, call: Operation) -> None:
        if self.settings.auth and not self._token:
            login = {"name": ETCD_USER, "password": self.testbed.password}
            self._token = (await self._post("auth/authenticate", login))["token"]
        options = {"revision": call.at, "serializable": self.settings.consistency == "stale"}
        match call.kind:
            case "get":
                response = await self._post("kv/range", _key(call.keys[0]) | options)
                call.reads = (_found(call.keys[0], response),)
            case "scan":
                response = await self._post("kv/range", _range(call.prefix) | options)
                call.reads = tuple(map(_version, response.get("kvs", ())))
            case "put":
                response = await self._post("kv/put", _put(call.writes[0]))
            case "delete":
                response = await self._post("kv/deleterange", _key(call.writes[0].key))
                call.succeeded = bool(int(response.get("deleted", 0)))
            case _:
                response = await self._post("kv/txn", _txn(call))
                call.succeeded = response.get("succeeded", False)
                results = zip(call.keys, response.get("responses", ()), strict=False)
                call.reads = tuple(_found(key, each["response_range"]) for key, each in results)
        call.revision = int(response["header"]["revision"])

    async def watch(self, number: int, prefix: str, began: int, after: int) -> int:
        """Record a watch's events for a moment, and return the revision to resume after."""
        request = {"create_request": _range(prefix) | {"start_revision": after + 1}}
        with suppress(TimeoutError):
            async with asyncio.timeout(0.5), aclosing(self._stream("watch", request)) as responses:
                async for response in responses:
                    if events := tuple(map(_event, response.get("result", {}).get("events", ()))):
                        batch = self.begin("watch", watch=number, prefix=prefix, at=began)
                        with self.record(batch):
                            batch.events, after = events, events[-1].revision
        return after

    async def _post(self, path: str, request: Json) -> Json:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                (response,) = [each async for each in self._stream(path, request)]
        except Unavailable:
            raise
        except TimeoutError as error:
            raise OutcomeUnknown(str(error)) from error
        return response

    async def _stream(self, path: str, request: Json) -> AsyncGenerator[Json]:
        """Yield each line of the response. Any error after connecting is an unknown outcome."""
        config = self.testbed.config
        host, port = config.listen_address(config.node(self.node), "etcd")
        try:
            reader, writer = await asyncio.open_connection(host, port)
        except OSError as error:
            await asyncio.sleep(0.1)  # the node is down
            raise Unavailable(str(error)) from error
        http, body = h11.Connection(h11.CLIENT), json.dumps(request).encode()
        headers = [("Host", host), ("Content-Length", str(len(body)))]
        headers += [("Authorization", self._token)] if self._token else []
        head = http.send(h11.Request(method="POST", target=f"/v3/{path}", headers=headers))
        with closing(writer):
            writer.write(head + body)
            pending = b""
            while not isinstance(event := await _next_event(http, reader), h11.EndOfMessage):
                if isinstance(event, h11.Data):
                    *lines, pending = (pending + event.data).split(b"\n")
                    for line in lines:
                        yield json.loads(line)
                elif isinstance(event, h11.Response) and event.status_code != HTTPStatus.OK:
                    if event.status_code == HTTPStatus.UNAUTHORIZED:
                        self._token = ""
                    raise OutcomeUnknown(f"HTTP status {event.status_code}")
            if pending:
                yield json.loads(pending)


async def _next_event(http: h11.Connection, reader: asyncio.StreamReader) -> object:
    try:
        while (event := http.next_event()) is h11.NEED_DATA:
            http.receive_data(await reader.read(65_536))
    except (OSError, h11.RemoteProtocolError) as error:
        raise OutcomeUnknown(str(error)) from error
    return event


def _encode(text: str | bytes) -> str:
    return b64encode(to_bytes(text)).decode()


def _key(key: str) -> Json:
    return {"key": _encode(key)}


def _range(prefix: str | None) -> Json:
    start, end = key_range(prefix)
    return {"key": _encode(start), "range_end": _encode(end)}


def _put(write: Write) -> Json:
    return _key(write.key) | {"value": _encode(write.value)}


def _compare(expected: Version) -> Json:
    if expected.value is None:
        return _key(expected.key) | {"target": "VERSION", "version": 0}
    return _key(expected.key) | {"target": "VALUE", "value": _encode(expected.value)}


def _txn(call: Operation) -> Json:
    reads = [{"request_range": _key(key)} for key in call.keys]
    writes = [{"request_put": _put(write)} for write in call.writes]
    return {"compare": list(map(_compare, call.when)), "success": reads + writes, "failure": reads}


def _version(item: Json) -> Version:
    key, value = (b64decode(item.get(name, "")).decode() for name in ("key", "value"))
    names = "mod_revision", "version", "create_revision", "lease"
    return Version(key, value, *(int(item.get(name, 0)) for name in names))


def _found(key: str, response: Json) -> Version:
    return _version(response["kvs"][0]) if response.get("kvs") else Version(key, None)


def _event(event: Json) -> Version:
    version = _version(event["kv"])
    return (
        Version(version.key, None, version.revision) if event.get("type") == "DELETE" else version
    )
