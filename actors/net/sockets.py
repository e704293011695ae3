"""All options of all sockets, since libzmq's defaults do harm.

docs/decisions/0003-sockets.md has the harm that each default was measured to do.
"""

import os
import socket as tcp
from collections.abc import Callable
from typing import cast

import zmq
from zmq.backend import Socket as Plain

from .keys import CurveKeys

Context = zmq.Context[zmq.Socket[bytes]]
Socket = zmq.Socket[bytes]

# The methods that zmq.Socket wraps. The wrappers took a third of a turn: a round trip of two frames
# between two actors costs 6.6 us of CPU with them, and 1 us without.
receive_frame, send_frame = Plain.recv, Plain.send
option_of = cast("Callable[[Socket, int], int]", Plain.get)

INPROC_KVSERVER = "inproc://raft"
INPROC_LOGWRITER = "inproc://logwriter"
INPROC_STATEWRITER = "inproc://statewriter"
ZAP_ENDPOINT = "inproc://zeromq.zap.01"
CLIENT_DOMAIN, PEER_DOMAIN = b"clients", b"peers"
"""The port of a node to which a request to the ZAP handler belongs."""


IO_THREADS = 2
"""libzmq's I/O threads in a node. The second one serves only encrypted clients: a handshake
takes it about a millisecond, and while 900 clients connected at once, other nodes waited up to
7 s behind them."""

FIRST_THREAD, SECOND_THREAD = 1, 2
"""The I/O threads as bit masks for AFFINITY."""


class PortUnavailable(Exception):  # noqa: N818 - named as StorageUnusable is
    """A port cannot be opened; the sentence says which and why."""


_OPTIONS: dict[zmq.SocketOption, int] = {
    zmq.LINGER: 0,  # unsent messages are dropped at exit: Raft and the clerk repeat them
    zmq.SNDHWM: 1024,
    zmq.RCVHWM: 0,  # with a bound, a peer can abort this process inside libzmq
}

_TCP_OPTIONS: dict[zmq.SocketOption, int] = _OPTIONS | {
    zmq.AFFINITY: FIRST_THREAD,
    zmq.IMMEDIATE: 1,  # no queue for an unreachable peer: its messages would be outdated
    zmq.RECONNECT_IVL: 50,
    zmq.RECONNECT_IVL_MAX: 0,
    zmq.CONNECT_TIMEOUT: 500,
    zmq.TCP_MAXRT: 1000,  # after this time without an acknowledgement the connection is closed
    zmq.TCP_KEEPALIVE: 1,
    zmq.TCP_KEEPALIVE_IDLE: 2,
    zmq.TCP_KEEPALIVE_INTVL: 1,
    zmq.TCP_KEEPALIVE_CNT: 3,
    zmq.HANDSHAKE_IVL: 2000,  # a connection without a handshake is closed
    zmq.HEARTBEAT_IVL: 0,  # libzmq answers it, not this node; and it can abort the receiver
}

BACKLOG = 256
"""Of connections that wait to be accepted."""


def context_for_many_sockets() -> Context:
    """As many as libzmq can: its default, 1,023, is enough for 341 clerks of three servers."""
    context: Context = zmq.Context()
    context.set(zmq.MAX_SOCKETS, context.get(zmq.SOCKET_LIMIT))
    return context


def local_router(context: Context, endpoint: str) -> Socket:
    """Receives from other actors of the same node, and answers them."""
    socket = context.socket(zmq.ROUTER)
    _set(socket, _OPTIONS | {zmq.SNDHWM: 0, zmq.ROUTER_MANDATORY: 1})
    socket.bind(endpoint)
    return socket


def local_dealer(context: Context, endpoint: str, name: bytes) -> Socket:
    """Connects an actor to another one of its node; the actors bound what they send."""
    socket = context.socket(zmq.DEALER)
    _set(socket, _OPTIONS | {zmq.SNDHWM: 0})
    socket.setsockopt(zmq.ROUTING_ID, name)
    socket.connect(endpoint)
    return socket


def listen(host: str, port: int) -> tcp.socket:
    """Open a port; PortUnavailable if it cannot be opened."""
    # asyncio sets TCP_NODELAY only if the protocol is named: without it an answer took 40 ms.
    opened = tcp.socket(proto=tcp.IPPROTO_TCP)
    try:
        opened.setsockopt(tcp.SOL_SOCKET, tcp.SO_REUSEADDR, 1)
        opened.bind((host, port))
        opened.listen(BACKLOG)
    except OSError as error:
        opened.close()
        raise PortUnavailable(f"cannot listen at {host}:{port}: {error.strerror}") from error
    opened.settimeout(0)  # accepting must not wait for a client that has gone again
    return opened


def tcp_router(
    context: Context,
    port: tcp.socket,
    message_bytes_max: int,
    domain: bytes,
    keys: CurveKeys | None,
) -> Socket:
    """Receives from all connections to this port that the ZAP handler accepts.

    With keys, CURVE encrypts all connections (K7).
    """
    socket = context.socket(zmq.ROUTER)
    has_many_handshakes = domain == CLIENT_DOMAIN and keys is not None
    options: dict[zmq.SocketOption, int] = {
        zmq.MAXMSGSIZE: message_bytes_max,
        zmq.ROUTER_MANDATORY: 1,  # sending to a client that has gone is an error
        zmq.ROUTER_HANDOVER: 0,
        zmq.ZAP_ENFORCE_DOMAIN: 1,
        zmq.AFFINITY: SECOND_THREAD if has_many_handshakes else FIRST_THREAD,
        zmq.USE_FD: os.dup(port.fileno()),  # libzmq closes it with the socket
    }
    _set(socket, _TCP_OPTIONS | options)
    socket.setsockopt(zmq.ZAP_DOMAIN, domain)
    if keys:
        socket.setsockopt(zmq.CURVE_SERVER, 1)
        socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
    host, number = port.getsockname()
    socket.bind(f"tcp://{host}:{number}")
    _ignore_chosen_names(socket)
    return socket


def tcp_dealer(
    context: Context,
    endpoint: str,
    message_bytes_max: int,
    keys: CurveKeys | None,
    *,
    monitored: int = 0,
    frames_max: int = _OPTIONS[zmq.SNDHWM],
) -> Socket:
    """Connects to host:port, again and again, and resolves it each time; with keys, encrypted.

    With `monitored` events it connects only once, and get_monitor_socket() reports them.
    """
    socket = context.socket(zmq.DEALER)
    _set(socket, _TCP_OPTIONS | {zmq.MAXMSGSIZE: message_bytes_max, zmq.SNDHWM: frames_max})
    if monitored:
        socket.setsockopt(zmq.RECONNECT_IVL, -1)
        socket.get_monitor_socket(monitored)  # after connect, the handshake might be over already
    if keys:
        socket.setsockopt(zmq.CURVE_SERVERKEY, keys.server)
        socket.setsockopt(zmq.CURVE_PUBLICKEY, keys.public)
        socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
    socket.connect(f"tcp://{endpoint}")
    return socket


def _ignore_chosen_names(router: Socket) -> None:
    """Let libzmq name every connection itself, whatever routing id the peer asks for.

    Its names can be guessed. A stranger that took a closed connection's name would have its login;
    one that took the next name would abort this process inside libzmq.

    ROUTER_RAW switches the peers' names off for good, and 0 takes back all else that it does. It
    must come after bind: the port keeps the options that it had then, and so still speaks ZMTP.
    """
    router.setsockopt(zmq.ROUTER_RAW, 1)
    router.setsockopt(zmq.ROUTER_RAW, 0)


def _set(socket: Socket, options: dict[zmq.SocketOption, int]) -> None:
    for option, value in options.items():
        socket.setsockopt(option, value)
