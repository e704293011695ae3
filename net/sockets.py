"""Creates all ZeroMQ sockets with explicit options, because libzmq's defaults are harmful.

Decision 0003 records the measured effect of each default.
"""

import errno
import os
import socket as tcp
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import cast

import zmq
from zmq.backend import Socket as RawSocket

from ..config import join_endpoint
from .addresses import bind
from .keys import CurveKeys

Context = zmq.Context[zmq.Socket[bytes]]
Socket = zmq.Socket[bytes]

# These bypass zmq.Socket's Python wrappers, which took a third of each turn. A two-frame
# round trip between actors costs 6.6 us of CPU with the wrappers and 1 us without.
receive_frame, send_frame = RawSocket.recv, RawSocket.send
get_option = cast("Callable[[Socket, int], int]", RawSocket.get)

INPROC_KVSERVER = "inproc://raft"
INPROC_LOGWRITER = "inproc://logwriter"
INPROC_STATEWRITER = "inproc://statewriter"
ZAP_ENDPOINT = "inproc://zeromq.zap.01"
CLIENT_DOMAIN, PEER_DOMAIN = b"clients", b"peers"
"""ZAP domains, which tell the ZAP handler on which port a connection arrived."""


IO_THREADS = 2
"""The number of libzmq I/O threads in a node.

The second thread serves only clients, so that nothing they send delays the peers' heartbeats. On a
shared thread, 900 encrypted handshakes did that for 7 s, and a flood of frames caused elections.
"""

FIRST_THREAD, SECOND_THREAD = 1, 2
"""The bit masks that select an I/O thread in the `zmq.AFFINITY` socket option."""


class PortUnavailable(Exception):  # noqa: N818 - it names a condition
    """A port cannot be opened. The message says which one and why."""


_LISTEN_ADVICE = 'check the host, or set host.listen_address to 0.0.0.0, "::" or a local address'

_OPTIONS: dict[zmq.SocketOption, int] = {
    zmq.LINGER: 0,  # drop unsent messages on close, because Raft and clerks retry
    zmq.SNDHWM: 1024,
    zmq.RCVHWM: 0,  # with a limit, a peer can abort this process inside libzmq
}

_TCP_OPTIONS: dict[zmq.SocketOption, int] = _OPTIONS | {
    zmq.AFFINITY: FIRST_THREAD,
    zmq.IMMEDIATE: 1,  # do not queue for an unreachable peer: the messages would be stale
    zmq.RECONNECT_IVL: 50,
    zmq.RECONNECT_IVL_MAX: 0,
    zmq.CONNECT_TIMEOUT: 2000,  # other traffic on a link can raise its round trip to a second
    zmq.TCP_MAXRT: 1000,  # close the connection after this long without an acknowledgement
    zmq.TCP_KEEPALIVE: 1,
    zmq.TCP_KEEPALIVE_IDLE: 2,
    zmq.TCP_KEEPALIVE_INTVL: 1,
    zmq.TCP_KEEPALIVE_CNT: 3,
    zmq.HANDSHAKE_IVL: 6000,  # the limit for a handshake, which takes several round trips
    zmq.HEARTBEAT_IVL: 0,  # ZMTP heartbeats say nothing about Raft, and can abort the receiver
}

LOCAL_RECONNECT_MS = 10
"""How soon a client tries a Unix socket again. A first `kvorum.open` waits for that twice."""

CLIENT_HANDSHAKE_MS = 5000
"""A client's handshake may take as long as a request, or it could never reach a slow node."""

DOWN_S_MAX = 10.0
"""How long a DEALER may be without a connection before its owner replaces it.

libzmq reconnects by itself, except after a handshake that was refused or answered in another
protocol. A proxy without a route does the latter, with an HTTP error.
"""

BACKLOG = 256
"""The length of the queue of connections waiting to be accepted."""


def context_for_many_sockets(io_threads: int = 1) -> Context:
    """Create a context with the highest socket limit. The default of 1,023 is too low."""
    context: Context = zmq.Context(io_threads)
    context.set(zmq.MAX_SOCKETS, context.get(zmq.SOCKET_LIMIT))
    return context


def local_router(context: Context, endpoint: str) -> Socket:
    """Bind an in-process socket that receives from other actors and responds to them."""
    socket = context.socket(zmq.ROUTER)
    _set(socket, _OPTIONS | {zmq.SNDHWM: 0, zmq.ROUTER_MANDATORY: 1})
    socket.bind(endpoint)
    return socket


def local_dealer(context: Context, endpoint: str, name: bytes) -> Socket:
    """Connect an in-process socket to another actor.

    The send queue is unbounded, so the caller must limit how much it has in flight.
    """
    socket = context.socket(zmq.DEALER)
    _set(socket, _OPTIONS | {zmq.SNDHWM: 0})
    socket.setsockopt(zmq.ROUTING_ID, name)
    socket.connect(endpoint)
    return socket


def local_monitor(socket: Socket, events: int) -> Socket:
    """Return a socket that receives these connection events of another.

    Its queue is unbounded, because a full one would block libzmq's I/O thread.
    """
    endpoint = f"inproc://{os.urandom(8).hex()}"
    monitor: Socket = socket.context.socket(zmq.PAIR)
    _set(monitor, _OPTIONS)
    try:
        socket.monitor(endpoint, events)
    except zmq.ZMQError:  # its end of the pair needs a descriptor too
        monitor.close()
        raise
    monitor.connect(endpoint)
    return monitor


def listen(host: str, port: int) -> tcp.socket:
    """Open a non-blocking listening TCP socket, or raise `PortUnavailable`."""
    try:
        with ExitStack() as on_error:
            listener = on_error.enter_context(bind(host, port))
            listener.listen(BACKLOG)
            on_error.pop_all()
    except OSError as error:
        problem = f"cannot listen at {join_endpoint(host, port)}: {error.strerror}"
        if isinstance(error, tcp.gaierror) or error.errno == errno.EADDRNOTAVAIL:
            problem += f"; {_LISTEN_ADVICE}"
        raise PortUnavailable(problem) from error
    listener.settimeout(0)  # accept() must not block if the client has already gone
    return listener


def tcp_router(
    context: Context,
    port: tcp.socket | None,
    message_bytes_max: int,
    domain: bytes,
    keys: CurveKeys | None,
    local: tcp.socket | None = None,
) -> Socket:
    """Create a ZeroMQ ROUTER socket that accepts connections on the listening TCP socket `port`.

    ZeroMQ's authentication handler checks each connection according to `domain`. If `keys` are
    given, those connections are encrypted with CURVE. Those on the Unix socket `local` never are.
    """
    socket = context.socket(zmq.ROUTER)
    options: dict[zmq.SocketOption, int] = {
        zmq.MAXMSGSIZE: message_bytes_max,
        zmq.ROUTER_MANDATORY: 1,  # report an error when the client has gone
        zmq.ROUTER_HANDOVER: 0,
        zmq.ZAP_ENFORCE_DOMAIN: 1,
        zmq.AFFINITY: SECOND_THREAD
        if domain == CLIENT_DOMAIN and context.get(zmq.IO_THREADS) > 1
        else FIRST_THREAD,
    }
    if domain == CLIENT_DOMAIN:
        options[zmq.HANDSHAKE_IVL] = CLIENT_HANDSHAKE_MS
    _set(socket, _TCP_OPTIONS | options)
    socket.setsockopt(zmq.ZAP_DOMAIN, domain)
    if local:  # each bind keeps the options that were set before it
        socket.setsockopt(zmq.USE_FD, os.dup(local.fileno()))  # libzmq closes it with the socket
        socket.bind("ipc://local")
    if keys:
        socket.setsockopt(zmq.CURVE_SERVER, 1)
        socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
    if port:
        socket.setsockopt(zmq.USE_FD, os.dup(port.fileno()))
        host, number, *_ = port.getsockname()
        socket.bind(f"tcp://{join_endpoint(host, number)}")
    _ignore_requested_ids(socket)
    return socket


def tcp_dealer(
    context: Context,
    address: str,
    message_bytes_max: int,
    keys: CurveKeys | None,
    *,
    monitored: int = 0,
    frames_max: int = _OPTIONS[zmq.SNDHWM],
) -> Socket:
    """Create a DEALER that keeps reconnecting to `address`, except as `DOWN_S_MAX` describes.

    Args:
        context: The ZeroMQ context.
        address: See `connect`. If it is empty, the socket stays unconnected.
        message_bytes_max: The largest message to accept.
        keys: Encrypt the connection with these keys, if given.
        monitored: If nonzero, connect only once, and report these events to the monitor socket.
        frames_max: The length of the send queue.
    """
    socket = context.socket(zmq.DEALER)
    _set(socket, _TCP_OPTIONS | {zmq.MAXMSGSIZE: message_bytes_max, zmq.SNDHWM: frames_max})
    if monitored:
        socket.setsockopt(zmq.RECONNECT_IVL, 2**30)  # with -1, a bad address would emit no event
        try:
            socket.get_monitor_socket(monitored)  # before connecting, or events could be missed
        except zmq.ZMQError:  # the monitor needs two more descriptors
            socket.disable_monitor()
            socket.close()
            raise
    if keys:
        socket.setsockopt(zmq.CURVE_SERVERKEY, keys.server)
        socket.setsockopt(zmq.CURVE_PUBLICKEY, keys.public)
        socket.setsockopt(zmq.CURVE_SECRETKEY, keys.secret)
    if address:
        connect(socket, address)
    return socket


def connect(dealer: Socket, address: str) -> None:
    """Connect a socket to a result of `resolver.resolve`, or to the absolute path of a socket."""
    dealer.setsockopt(zmq.IPV6, int(address.startswith("[")))  # it would turn localhost into ::1
    dealer.connect(f"ipc://{address}" if address.startswith("/") else f"tcp://{address}")


def skip_message(router: Socket) -> bytes:
    """Drop the rest of a multipart message, then receive and return the next routing ID.

    A ROUTER delivers nothing else meanwhile, and libzmq's proxy is ten times as fast as a loop in
    Python. It forwards to sockets that are already dropping a message, and fails at the next one.
    An empty in-process message ensures that there is a next one.
    """
    name = f"inproc://{os.urandom(8).hex()}"
    kinds = (zmq.ROUTER, zmq.XPUB, zmq.SUB, zmq.DEALER)
    with ExitStack() as stack:
        sink, capture, captured, last = [
            stack.enter_context(router.context.socket(kind)) for kind in kinds
        ]
        capture.bind(name)
        captured.connect(name)
        captured.subscribe(b"\0")  # the start of every routing ID
        capture.recv()
        last.bind(name + "/last")
        router.connect(name + "/last")
        last.send(b"")
        sink.connect(name + "/last")  # the proxy waits until it has a peer
        for socket in sink, capture:
            socket.send(b"nobody", zmq.SNDMORE)
        sink.setsockopt(zmq.ROUTER_MANDATORY, 1)
        with suppress(zmq.ZMQError):
            zmq.proxy(router, sink, capture)
        capture.send(b"")
        return bytes(captured.recv(zmq.NOBLOCK))


def _ignore_requested_ids(router: Socket) -> None:
    """Make a bound ROUTER socket ignore the routing IDs that connecting clients request.

    Otherwise an attacker could request the ID of a closed connection and inherit its login, or
    crash libzmq by requesting the ID that it will assign next.
    """
    # Enabling ROUTER_RAW disables requested IDs permanently, and disabling it again undoes its
    # other effects. Do this after bind, so that the port keeps its earlier options and speaks ZMTP.
    router.setsockopt(zmq.ROUTER_RAW, 1)
    router.setsockopt(zmq.ROUTER_RAW, 0)


def _set(socket: Socket, options: dict[zmq.SocketOption, int]) -> None:
    for option, value in options.items():
        socket.setsockopt(option, value)
