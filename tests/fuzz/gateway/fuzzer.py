"""Runs the requests of one seed against a gateway and a new cluster."""

import asyncio
import gc
import gzip
import json
import socket
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import islice, takewhile
from random import Random
from typing import Any
from unittest.mock import patch

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from kvorum import op
from kvorum.gateways.etcd.calls import Method, StreamMethod
from kvorum.gateways.etcd.protobuf.etcdserverpb_pb2 import AuthenticateRequest
from kvorum.gateways.etcd.transport import connection, port
from tests.etcd.gateway.in_process import Gateway, run
from tests.fuzz.gateway.clients import Call, call_grpc, call_json
from tests.fuzz.gateway.costs import SIZE_STEP, Cost, check_growth, has_risen, measure
from tests.fuzz.gateway.shapes import (
    LEASE,
    STORED,
    Scale,
    Shape,
    damage_bytes,
    damage_json,
    has_lists,
)

EXTREME_ROUNDS = 4
"""How many requests with boundary values a seed sends to each method over each protocol."""

GROWING_SHAPES = 10

SIZE_MAX = {"fanout": 150_000, "length": 500_000, "messages": 10_000}
"""How far a request grows along each dimension of `Scale`, in bytes."""

FANOUT_MAX = 20
"""Two levels of longer lists would exceed the limit on a transaction's operations."""

SERIES_LENGTH = 4
"""At how many sizes a shape is sent along each dimension."""

RECEIVED_MAX = 30_000_000
"""A request stops growing once its response has this size."""

USERS = "fuzz-admin", "fuzz-reader"
"""Each has a role and a password of the same name. The reader may read only the stored keys."""

HEADERS = (
    *[{}] * 6,
    {"hasleader": "true"},
    {"grpc-timeout": "1n"},
    {"grpc-encoding": "snappy"},
    {"token": "é"},
)

TRANSPORTS = {"gRPC": call_grpc, "JSON": call_json}


class Fuzzer:
    """Sends requests to a gateway that runs on the same event loop.

    Attributes:
        seen: How many requests were sent, by protocol and gRPC path.
    """

    def __init__(self, gateway: Gateway, random: Random, *, has_auth: bool) -> None:
        self.seen = Counter[tuple[str, str]]()
        self._gateway = gateway
        self._random = random
        self._has_auth = has_auth
        self._tokens = [""]
        self._errors: list[dict[str, Any]] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._address = self._listener.getsockname()
        methods = gateway.api.methods
        self._targets = [("gRPC", method) for method in methods]
        self._targets += [("JSON", method) for method in methods if method.json_path]

    async def run(self, extreme_rounds: int, growing_shapes: int) -> None:
        """Send requests with boundary values to every method, and then some that grow."""
        asyncio.get_running_loop().set_exception_handler(
            lambda _, error: self._errors.append(error)
        )
        server = port.Port(self._gateway.api)
        await server.open(self._listener)
        try:
            if self._has_auth:
                await self._add_users()
            for protocol, method in self._targets * extreme_rounds:
                await self._send_extreme(protocol, method)
            weights = [_ways_to_grow(method) for _, method in self._targets]
            for protocol, method in self._random.choices(self._targets, weights, k=growing_shapes):
                await self._send_growing(protocol, method)
        finally:
            await server.close()
        gc.collect()  # a failed task is logged only once it is freed
        self._check_no_errors("an earlier request")
        for log in self._gateway.directory.rglob("*.log"):
            assert "Traceback" not in log.read_text(), log.read_text()

    async def _add_users(self) -> None:
        admin = self._gateway.clerk.admin
        await admin.grant_permission("fuzz-admin", "admin")
        await admin.grant_permission("fuzz-reader", "read", "~")
        for name in USERS:
            await admin.add_user(name, password=name, roles=[name])
        await admin.enable_auth()
        for name in USERS:
            response = await self._gateway.call(AuthenticateRequest(name=name, password=name))
            self._tokens.append(response.token)

    async def _reset(self) -> None:
        """Undo what would make later requests fail early, or cost more."""
        clerk = self._gateway.clerk
        for alarm in await clerk.admin.alarms():
            await clerk.admin.set_alarm(alarm.kind, alarm.member, active=False)
        if self._has_auth:
            await clerk.admin.enable_auth()
        puts = [op.put(key, value) for key, value in STORED.items()]
        await clerk.txn(then=[op.delete_range(b"\0", b""), *puts, op.grant(600, lease=LEASE)])

    async def _send_extreme(self, protocol: str, method: Method) -> None:
        random = self._random
        shape = Shape(method.request.DESCRIPTOR, random, is_extreme=True)
        messages = shape.build(Scale(messages=random.choice((1, 1, 1, 2, 0))))
        headers = {"token": random.choice(self._tokens)} | random.choice(HEADERS)
        if protocol == "JSON":
            documents = _documents(messages)
            if random.random() < 0.3:
                documents = [damage_json(document, random) for document in documents]
            body = _json_body(documents)
        elif random.random() < 0.2:
            headers["grpc-encoding"] = "gzip"
            body = _grpc_body(messages, is_compressed=True)
        else:
            body = _grpc_body(messages)
        if random.random() < 0.1:
            body = damage_bytes(body, random)
        await self._reset()
        await self._send(protocol, Call(method, headers, body))

    async def _send_growing(self, protocol: str, method: Method) -> None:
        shape = Shape(method.request.DESCRIPTOR, self._random, is_extreme=False)
        headers = {"token": self._random.choice(self._tokens)}
        call = Call(method, headers, b"")
        for dimension in Scale._fields:
            if dimension == "messages" and not isinstance(method, StreamMethod):
                continue
            series: list[Cost] = []
            for scale in _scales(shape, dimension, series):
                series.append(await self._measure(protocol, call, shape.build(scale), series))
                try:
                    check_growth(series)
                except AssertionError as error:
                    (smallest,) = _documents(shape.build(Scale()))
                    error.add_note(f"{method.path} over {protocol}, at {scale}, from {smallest}")
                    raise
                if series[-1].received > RECEIVED_MAX:
                    break

    async def _measure(
        self, protocol: str, call: Call, messages: list[Message], series: list[Cost]
    ) -> Cost:
        body = _grpc_body(messages)
        size = len(body)
        if protocol == "JSON":
            body = _json_body(_documents(messages))
        await self._reset()
        return await measure(size, self._send(protocol, call._replace(body=body)), series)

    async def _send(self, protocol: str, call: Call) -> int:
        self.seen[protocol, call.method.path] += 1
        received = await TRANSPORTS[protocol](self._address, call)
        self._check_no_errors(f"{call.method.path} over {protocol} with {call.body[:500]!r}")
        return received

    def _check_no_errors(self, cause: str) -> None:
        for error in self._errors:
            raise AssertionError(f"{error['message']}, after {cause}") from error.get("exception")


def _ways_to_grow(method: Method) -> int:
    """Return a weight that favours the methods with lists or streams of messages."""
    descriptor = method.request.DESCRIPTOR
    is_stream = isinstance(method, StreamMethod)
    return len(descriptor.fields) + 200 * has_lists(descriptor) + 5 * is_stream


def _scales(shape: Shape, dimension: str, series: list[Cost]) -> Iterator[Scale]:
    """Yield the growing scales at which to send a shape. The caller adds each cost to `series`."""
    sizes = _sizes(shape, dimension)
    fitting = list(takewhile(lambda each: each[0] <= SIZE_MAX[dimension], sizes))
    chosen: list[tuple[int, Scale]] = []  # in descending order
    for size, scale in reversed(fitting):
        if scale.fanout <= FANOUT_MAX and (not chosen or SIZE_STEP * size <= chosen[-1][0]):
            chosen.append((size, scale))
    for _, scale in reversed(chosen[:SERIES_LENGTH]):
        yield scale
    if has_risen(series, "calls") or has_risen(series, "memory"):  # see whether that continues
        size_min = SIZE_STEP * series[-1].size
        yield from islice(
            (scale for size, scale in _sizes(shape, dimension) if size >= size_min), 1
        )


def _sizes(shape: Shape, dimension: str) -> Iterator[tuple[int, Scale]]:
    """Yield ever larger scales with their sizes, unless the dimension does not affect the shape."""
    value = 1
    previous_size = 0
    while True:
        scale = Scale(**{dimension: value})
        size = len(_grpc_body(shape.build(scale)))
        if size == previous_size:
            return
        yield size, scale
        previous_size = size
        value += 1 + value // 4


def _documents(messages: Sequence[Message]) -> list[Any]:
    return [MessageToDict(message, preserving_proto_field_name=True) for message in messages]


def _json_body(documents: Sequence[Any]) -> bytes:
    return "".join(map(json.dumps, documents)).encode()


def _grpc_body(messages: Sequence[Message], *, is_compressed: bool = False) -> bytes:
    parts = [message.SerializeToString() for message in messages]
    if is_compressed:
        parts = [gzip.compress(part, mtime=0) for part in parts]
    return b"".join(bytes([is_compressed]) + len(part).to_bytes(4) + part for part in parts)


def run_seed(
    seed: int, extreme_rounds: int = EXTREME_ROUNDS, growing_shapes: int = GROWING_SHAPES
) -> Counter[tuple[str, str]]:
    """Run one sequence, and return what it has covered. Odd seeds enable authentication."""
    seen = Counter[tuple[str, str]]()

    async def scenario(gateway: Gateway) -> None:
        fuzzer = Fuzzer(gateway, Random(seed), has_auth=seed % 2 == 1)
        await fuzzer.run(extreme_rounds, growing_shapes)
        seen.update(fuzzer.seen)

    try:
        with patch.object(port, "PENALTY_S", 0), patch.object(connection, "PENALTY_S", 0):
            run(scenario, timeout_s=None)
    except Exception as error:
        error.add_note(f"replay it with: python -m tests.fuzz.gateway --from {seed} --seconds 0")
        raise
    return seen
