"""A node without Raft for tests of the launcher; files in the data directory control it.

NAME.does may hold "refuse SENTENCE", "die", "ignore SIGTERM", "deaf" (it answers nothing), or
"wait SENTENCE" (it does not take part). `leads` may hold "ID TERM" of the leader; without that file
node 1 leads term 1. `told.json` has the members that all nodes list: [node, kind, name, client,
peer] for each.
"""

import json
import os
import signal
import threading
from pathlib import Path

import zmq

from kvorum.actors.host.logging import EventLog
from kvorum.actors.net.keys import read_key
from kvorum.config import Config
from kvorum.messages.client import (
    Counters,
    CountersRequest,
    ListedMember,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    ReadRequest,
    ReadResponse,
    Status,
    StatusRequest,
)
from kvorum.messages.client_codec import decode_request, encode


def run(config: Config, name: str, data: Path, _: threading.Event) -> int:
    """Behave as kvorum.actors.node.run does, as seen by a launcher."""
    address, does = config.node(name), read(data / f"{name}.does")
    stopping = threading.Event()
    if does == "ignore SIGTERM":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    else:
        signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    log = EventLog(name, config.logging.level, config.logging.format)
    log.event("starting")
    if does.startswith("refuse"):
        log.event("refused", "error", reason=does[7:])
        return 2
    if does == "die":
        return 1
    (data / name).mkdir(parents=True, exist_ok=True)
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.setsockopt(zmq.LINGER, 0)
        router.bind(f"tcp://{address.client}")
        while not stopping.is_set():
            if router.poll(20) and does != "deaf":
                sender, frame = router.recv_multipart()
                reply = answer(config, name, data, decode_request(frame))
                router.send_multipart([sender, encode(reply)])
    return 0


def answer(config, name, data, request):
    """The reply to a request that launchers make."""
    if isinstance(request, ReadRequest):
        return ReadResponse(request.request_id, 1, 0, (None,))
    if isinstance(request, Login):
        return LoginResponse(request.request_id, "", "")
    if isinstance(request, MembersRequest):
        told = json.loads(read(data / "told.json") or "[]")
        return MemberList(request.request_id, tuple(ListedMember(*raw) for raw in told))
    if isinstance(request, CountersRequest):
        return Counters(request.request_id, (("memory_bytes", 61_300_000), ("behind_3", 70)))
    assert isinstance(request, StatusRequest)
    leader, term = map(int, (read(data / "leads") or "1 1").split())
    node = config.node(name).node_id
    role = "leader" if node == leader else "follower"
    cluster_id = read_key(data).cluster
    does, reason = read(data / f"{name}.does"), ""
    if does.startswith("wait"):
        role, leader, term, reason = "waiting", 0, 0, does[5:]
    head = (request.request_id, config.cluster, node, name, role, leader, term)
    return Status(*head, 4, 3, 5, 0, 100, os.getpid(), cluster_id, reason)


def read(file: Path) -> str:
    """The content of a file; empty if there is none."""
    return file.read_text() if file.exists() else ""
