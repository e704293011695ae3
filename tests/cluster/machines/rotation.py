"""Rotates the key under load and attack. test_deploy.py runs this on its workstation."""

import json
import ssl
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path
from threading import Event
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import zmq

from kvorum import Clerk
from kvorum.gateways.etcd.services.tokens import Tokens
from kvorum.messages.access import operator_secret
from kvorum.messages.client import Login, LoginResponse
from kvorum.messages.errors import ErrorCode
from kvorum.net.curve import ConnectionAttempt, connection_keys
from kvorum.net.keys import CurveKeys, client_port_keys, peer_port_keys, read_key
from kvorum.net.sockets import Context, Socket, tcp_dealer
from tests.cluster.harness.raw_clerk import RawClerk
from tests.support.waiting import DEADLINE_S, until

HOSTS, THIEF = ["10.0.0.1", "10.0.0.2", "10.0.0.4"], "10.0.0.100"
PUT = {"key": b64encode(b"shop/etcd").decode()}


def shell(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


def post(host: str, path: str, body: object, token: str = "") -> dict[str, Any]:
    """Call the etcd API. Return {} if the token is refused."""
    url, tls = f"https://{host}:2379/v3/{path}", ssl.create_default_context(cafile="etcd-ca.crt")
    request = Request(url, json.dumps(body).encode(), {"Authorization": token})
    try:
        with urlopen(request, context=tls) as response:
            return dict(json.load(response))
    except HTTPError as error:
        if error.code != HTTPStatus.UNAUTHORIZED:
            raise
        return {}


class EtcdClient:
    def __init__(self) -> None:
        self.tokens = [self._authenticate()]

    def put(self) -> None:
        for host in HOSTS:
            if not post(host, "kv/put", PUT, self.tokens[-1]):
                self.tokens.append(self._authenticate())

    def _authenticate(self) -> str:
        return str(post(HOSTS[0], "auth/authenticate", {"name": "ann", "password": "a"})["token"])


@contextmanager
def repeating(write: Callable[[], object]) -> Iterator[list[object]]:
    """Call `write` throughout the block and once after it. Any failure is raised at the end."""
    results, stopping = [write()], Event()

    def run() -> None:
        while not stopping.wait(0.1):
            results.append(write())

    with ThreadPoolExecutor() as pool:
        running = pool.submit(run)
        try:
            yield results
        finally:
            stopping.set()
        running.result()
    results.append(write())


def impostor(context: Context, port: int, keys: CurveKeys) -> Socket:
    socket = context.socket(zmq.DEALER)
    socket.setsockopt(zmq.CURVE_SERVER, 1)
    socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
    socket.bind(f"tcp://{THIEF}:{port}")
    return socket


def is_connected(socket: Socket) -> bool:
    while socket.poll(0):  # an unread message would hide a disconnection
        socket.recv()
    return bool(socket.poll(0, zmq.POLLOUT))


def can_log_in(host: str, user: str, secret: bytes) -> bool:
    """Log in with the current public key, which is no secret."""
    keys = connection_keys(client_port_keys(read_key(Path())).public)
    with RawClerk(f"{host}:7101", DEADLINE_S, key=keys) as raw:
        reply = raw.call(Login(1, user, secret.hex()))
    assert reply is not None
    return isinstance(reply, LoginResponse)


def main(introduce: str, finish: str) -> None:
    old, context = read_key(Path()), Context()
    secret, ports = (
        operator_secret(old.secret),
        {7101: client_port_keys(old), 7201: peer_port_keys(old)},
    )
    with ExitStack() as stack:
        stack.callback(context.destroy, linger=0)
        operator = stack.enter_context(Clerk("config.yaml"))
        operator.admin.add_user("ann", "a", roles=["shop"])
        operator.admin.set_member(9, "thief", f"{THIEF}:7101", f"{THIEF}:7201", learner=True)
        etcd, forged = EtcdClient(), Tokens(secret).issue(f"admin.{secret.hex()}", time.time())

        def stolen_logins() -> list[bool]:
            return [
                *(can_log_in(host, user, secret) for host in HOSTS for user in ("", "admin")),
                *(bool(post(host, "kv/put", PUT, forged)) for host in HOSTS),
                *(bool(post(host, "kv/put", PUT, etcd.tokens[0])) for host in HOSTS),
            ]

        targets = {f"{host}:{port}": keys for host in HOSTS for port, keys in ports.items()}
        sockets = [tcp_dealer(context, target, 4_096, keys) for target, keys in targets.items()]
        sockets += [impostor(context, port, keys) for port, keys in ports.items()]
        operator.admin.statuses([f"{THIEF}:7101"], timeout=0.1)  # connects to the impostor
        until(lambda: all(map(is_connected, sockets)), what="the stolen key connects")
        assert all(stolen_logins())

        with repeating(etcd.put), repeating(partial(operator.increment, "local")) as local:
            shell(introduce)
            with (
                Clerk(HOSTS, login="shop.key") as shop,
                repeating(partial(shop.increment, "shop/remote")) as remote,
            ):
                review = shell(finish)

        for results in (local, remote):
            assert results == list(range(1, len(results) + 1))
        assert len(etcd.tokens) == 2
        assert f"{THIEF}:7101" in review
        assert "\nann " in review
        assert not any(stolen_logins())
        until(lambda: not any(map(is_connected, sockets)), ok=True)
        assert not (connected := [each.last_endpoint for each in sockets if is_connected(each)]), (
            connected
        )
        for target, keys in targets.items():
            with closing(ConnectionAttempt(context, target, keys.public)) as attempt:
                assert until(attempt.fault) is ErrorCode.HUNG_UP
