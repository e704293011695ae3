"""A node without Raft, controlled by files in the data directory.

- `NAME.behaviour`: "refuse REASON", "die", "ignore SIGTERM", "silent" or "wait REASON".
- `leader`: the leader's "ID TERM". The default is node 1 in term 1.
- `listed.json`: the members that every node lists, as [id, kind, name, client, peer].
"""

import json
import os
import signal
import threading
from pathlib import Path

import zmq

from kvorum.config import Config
from kvorum.host.logging import EventLog
from kvorum.messages.client import (
    BatchResult,
    BootstrapRequest,
    HealthRequest,
    HealthResponse,
    Hello,
    Introduction,
    ListedMember,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    OpenSession,
    PlacementProblems,
    ReadRequest,
    ReadResponse,
    Result,
    SessionOpened,
    Status,
    StatusRequest,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.client_codec import decode_request, encode
from kvorum.net.keys import read_key


def run(config: Config, name: str, data: Path, *_: object, **__: object) -> int:
    """Stand in for `kvorum.actors.node.wiring.run`."""
    address, behaviour = config.node(name), read(data / f"{name}.behaviour")
    stopping = threading.Event()
    if behaviour == "ignore SIGTERM":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    else:
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    log = EventLog(name, config.logging.level, config.logging.format)
    log.event("starting")
    if behaviour.startswith("refuse"):
        log.event("refused", "error", reason=behaviour[7:])
        return 2
    if behaviour == "die":
        return 1
    (data / name).mkdir(parents=True, exist_ok=True)
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.setsockopt(zmq.LINGER, 0)
        router.bind(f"tcp://{address.client}")
        while not stopping.is_set():
            if router.poll(20) and behaviour != "silent":
                sender, frame = router.recv_multipart()
                request = decode_request(frame)
                if not isinstance(request, Introduction):
                    router.send_multipart([sender, encode(respond(config, name, data, request))])
    return 0


def respond(config, name, data, request):
    if isinstance(request, ReadRequest):
        return ReadResponse(request.request_id, 1, 0, (None,))
    if isinstance(request, Hello | OpenSession | WriteRequest):
        return accept(request)
    if isinstance(request, Login):
        return LoginResponse(request.request_id, "", "")
    if isinstance(request, MembersRequest):
        reported = json.loads(read(data / "listed.json") or "[]")
        return MemberList(request.request_id, tuple(ListedMember(*raw) for raw in reported))
    if isinstance(request, HealthRequest):
        counters = ("memory_bytes", 61_300_000), ("behind_3", 70)
        return HealthResponse(request.request_id, counters, PlacementProblems())
    assert isinstance(request, StatusRequest | BootstrapRequest)
    leader, term = map(int, (read(data / "leader") or "1 1").split())
    node = config.node(name).node_id
    role = "leader" if node == leader else "follower"
    cluster_id = read_key(data).cluster
    behaviour, reason = read(data / f"{name}.behaviour"), ""
    if behaviour.startswith("wait"):
        role, leader, term, reason = "waiting", 0, 0, behaviour[5:]
    head = (request.request_id, config.cluster, node, name, role, leader, term)
    return Status(*head, 4, 3, 5, 0, 100, os.getpid(), cluster_id, reason)


def accept(request):
    """Let a client connect and open a session, and acknowledge a write without executing it."""
    if isinstance(request, Hello):
        return Welcome(request.request_id, request.version, "kvorum", 1, "", 1_024, 1_024, 1)
    if isinstance(request, OpenSession):
        return SessionOpened(request.request_id, request.session)
    batch = BatchResult(request.first_sequence, 1, (Result(1, 0, None),))
    return WriteResponse(request.session, request.first_sequence, 1, (batch,))


def read(file: Path) -> str:
    """Return the file's content, or "" if it does not exist."""
    return file.read_text() if file.exists() else ""
