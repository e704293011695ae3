"""Runs in a pod, and answers like two DNS caches that disagree for as long as they can.

It gives a node's current address, or at random the one from 30 seconds ago, and prints each
outdated answer. Other queries go to the cluster's DNS.
"""

import json
import random
import re
import socket
import ssl
import struct
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from urllib.request import Request, urlopen

PORT = 5353
STALE_S = 30
POLL_S = 1
HEADER_BYTES = 12
ADDRESS_QUESTION = struct.pack("!HH", 1, 1)
ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def pod_addresses() -> dict[str, str]:
    namespace = (ACCOUNT / "namespace").read_text()
    request = Request(
        f"https://{socket.gethostbyname('kubernetes.default')}/api/v1/namespaces/{namespace}/pods",
        headers={"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"},
    )
    with urlopen(request, context=ssl.create_default_context(cafile=ACCOUNT / "ca.crt")) as reply:
        pods = json.load(reply)["items"]
    domain = f"kvorum.{namespace}.svc.cluster.local"
    return {f"{pod['metadata']['name']}.{domain}": pod["status"].get("podIP", "") for pod in pods}


def forward(query: bytes) -> bytes:
    server = re.findall(r"nameserver (\S+)", Path("/etc/resolv.conf").read_text())[0]
    with socket.socket(type=socket.SOCK_DGRAM) as upstream:
        upstream.settimeout(1)
        upstream.sendto(query, (server, 53))
        return upstream.recv(4096)


def respond(query: bytes, current: dict[str, str], stale: dict[str, str]) -> bytes:
    labels, end = [], HEADER_BYTES
    while length := query[end]:
        labels.append(query[end + 1 : end + 1 + length].decode())
        end += 1 + length
    name, question = ".".join(labels), query[HEADER_BYTES : end + 5]
    if name not in current:
        return forward(query)
    address = random.choice([current, stale]).get(name)
    answer = b""
    if address and question.endswith(ADDRESS_QUESTION):
        answer = struct.pack("!HHHIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton(address)
        if address != current[name]:
            print(name, address, flush=True)
    return query[:2] + struct.pack("!5H", 0x8180, 1, bool(answer), 0, 0) + question + answer


def main() -> None:
    history: deque[dict[str, str]] = deque(maxlen=STALE_S // POLL_S)
    poll_at = time.monotonic()
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("", PORT))
        server.settimeout(0.1)
        while True:
            if time.monotonic() >= poll_at:
                poll_at += POLL_S
                history.append(pod_addresses())
            with suppress(TimeoutError):
                query, client = server.recvfrom(512)
                server.sendto(respond(query, history[-1], history[0]), client)


if __name__ == "__main__":
    main()
