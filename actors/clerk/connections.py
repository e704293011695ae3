"""A client's sockets to the servers. `ClerkCore`, which does no I/O, decides what to send.

The blocking client and the asyncio client run the same I/O loop. Each turn reads responses
(`receive`), handles timeouts and retries (`step`), sends requests (`flush`), and checks for input
that arrived meanwhile (`recheck`).
"""

import threading
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from errno import EMFILE, ENFILE
from pathlib import Path
from random import SystemRandom
from typing import Any, NamedTuple

import zmq

from ...concurrency.forks import PerProcess
from ...concurrency.relay import logger
from ...concurrency.threads import check_uwsgi_allows_threads
from ...config import NO_ADDRESS, split_endpoint
from ...kv.clerk.addresses import Origin
from ...kv.clerk.admin import NodeRequest
from ...kv.clerk.core import ClerkCore
from ...kv.clerk.decisions import Reason
from ...kv.clerk.login import Forwarding
from ...kv.clerk.op import Request
from ...kv.clerk.outcomes import NEVER, Completion, Failed, Unknown
from ...kv.clerk.session import Observer
from ...kv.clerk.writer import CALLS_MAX
from ...kv.commands.command import Command
from ...kv.commands.validate import SizeLimits
from ...messages.access import Credentials
from ...messages.client import (
    BootstrapRequest,
    ClientReply,
    ClientRequest,
    Counters,
    ErrorResponse,
    Forward,
    Hello,
    Login,
    MemberList,
    Status,
    StatusRequest,
    Welcome,
)
from ...messages.client_codec import REPLY_BYTES_MAX, decode_reply, encode
from ...messages.codec import CodecError
from ...messages.errors import ErrorCode
from ...net.addresses import look_up
from ...net.curve import WITHOUT_KEY, ConnectionProbe, Encryption, NoPublicKey, connection_keys
from ...net.keys import RELOAD_S
from ...net.local import short_name
from ...net.resolver import REFRESH_S, is_omitted, resolve
from ...net.sockets import (
    CLIENT_HANDSHAKE_MS,
    DOWN_S_MAX,
    LOCAL_RECONNECT_MS,
    Context,
    connect,
    context_for_many_sockets,
    get_option,
    receive_frame,
    send_frame,
    tcp_dealer,
)
from ...platforms.clocks import monotonic
from .acceptance import AcceptanceMonitor
from .diagnosis import NO_DIRECTORY, Diagnosis
from .introduction import INTRODUCTION_S, encode_introduction
from .versions import (
    OWN_VERSION,
    VERSION_REQUEST,
    has_own_protocol,
    is_misunderstanding,
    version_of,
)

RECEIVE_FRAMES_MAX = 1_024
"""The maximum number of frames received from one connection per turn."""

UNSENT_FRAMES_MAX = CALLS_MAX
"""The most frames queued for one server before it counts as unreachable.

The limit is high because a client that switches servers resends one frame per watched range, all at
once.
"""

CONNECT_S = 0.1
"""How long frames wait for a new connection before the server counts as unreachable."""

ADDRESS_S = 1.0
"""How long to try one address of a host name before moving on to its next address."""

RECONNECT_S = CLIENT_HANDSHAKE_MS / 1000
"""The period of silence after which a server is reconnected when a request to it times out.

This applies to requests for one specific node, such as status requests. Without reconnecting,
ZeroMQ would never retry a failed handshake, and would keep queueing requests for a paused node.
"""

STUCK_S = 30.0
"""How long a Hello may go unanswered, with nothing else arriving, before reconnecting.

A proxy answers TCP's keepalives itself, even if it has lost its own connection to the node. But
ZeroMQ shows no progress within a message, so a connection that is busy with a large one looks stuck
too, and a new connection starts that message again. Each replacement therefore doubles the limit.
"""

STUCK_MEMORY_S = 3_600.0
"""An endpoint's limit returns to `STUCK_S` this long after its connection was last replaced."""

RETIREMENT_CHECK_S = 1.0
"""How often an idle client checks whether the old key was retired, while it trusts two keys."""

# Plain integers, because enum members doubled the cost of checking a socket.
READABLE, WRITABLE = int(zmq.POLLIN), int(zmq.POLLOUT)
NO_BLOCK, EVENTS = int(zmq.NOBLOCK), int(zmq.EVENTS)

AnyRequest = Request[Any] | NodeRequest[Any]

_ENCODED_LAST = frozenset({Hello, Login, Forward, BootstrapRequest})
"""The connection times a Hello, and its server's key decides which operator's secret is sent."""

_IDENTITY_REQUEST = encode(StatusRequest(0))
"""Asks which node is at an address. The core's requests never have the ID 0."""

_IDENTIFYING_REPLIES = frozenset({Welcome, Status, MemberList})

_Frame = bytes | ClientRequest

ErrorFactory = Callable[[Failed | Unknown, Command | None, SizeLimits, str], Exception]
"""Builds a failed request's exception from its outcome, command, size limits and error details."""


class Target(NamedTuple):
    """Everything needed to connect to a cluster. The repr does not show passwords or secrets."""

    endpoints: list[str]
    credentials: Credentials | None = None
    encryption: Encryption = WITHOUT_KEY
    space: bytes = b""
    forwarding: Forwarding | None = None  # only for gateways
    nodes_min: int = 0  # a single voter that knows fewer nodes is an outdated copy
    restore_fingerprint: int = 0  # only for a restore, which writes while clients are kept out
    name: str = ""  # replaces the program's name in `kvorum top`
    origin: Origin | None = None  # None if the user gave `endpoints`

    def starting_at(self, endpoints: Iterable[str], learned: Origin | None) -> Target:
        """Return a target that starts at addresses that were learned from the cluster.

        It keeps the user's endpoints, because those addresses may not work from here. `learned` is
        the `origin` of the clerk or the monitor that has found them.
        """
        own = self.origin or Origin(tuple(self.endpoints))
        origin = learned._replace(given=own.given) if learned else own
        return self._replace(endpoints=list(endpoints), origin=origin)


def check_public_key(target: Target, make_error: ErrorFactory) -> None:
    """Raise `NoPublicKey` if every endpoint needs the cluster's public key and it is not known.

    If none of the host names can be resolved, an "unknown host" error is raised instead.
    """
    endpoints, encryption = target.endpoints, target.encryption
    if encryption.trusted or not endpoints or not all(map(encryption.covers, endpoints)):
        return
    # DNS lookups block, so they happen only here, to choose which error to raise.
    if any(map(_is_resolvable, endpoints)):
        raise NoPublicKey(
            f"connecting to {', '.join(endpoints)} requires the cluster's public key: run"
            " `kvorum key show` on any node's host, and pass the key as public_key or"
            " KVORUM_PUBLIC_KEY"
        )
    tried = ", ".join(f"{endpoint} (unknown host)" for endpoint in endpoints)
    raise make_error(Failed(ErrorCode.UNKNOWN_HOST), None, SizeLimits(), f"tried {tried}")


def _is_resolvable(endpoint: str) -> bool:
    try:
        look_up(split_endpoint(endpoint)[0])
    except OSError, UnicodeError:
        return False
    return True


class Connection:
    """A client's socket to one server. It uses the Unix socket `local`, if that is given."""

    def __init__(
        self,
        context: Context,
        endpoint: str,
        server_key: bytes,
        local: Path | None,
        now: float,
        *,
        tracks_acceptance: bool = False,
    ) -> None:
        keys = connection_keys(server_key)
        self.server_key = server_key  # empty for plaintext
        self.endpoint = endpoint
        self.local = local
        with ExitStack() as stack:
            # The address is empty until the host name has been resolved.
            self.address = stack.enter_context(short_name(local)) if local else resolve(endpoint)
            self.socket = tcp_dealer(
                context, "", REPLY_BYTES_MAX, keys, frames_max=UNSENT_FRAMES_MAX
            )
            stack.callback(self.socket.close)
            self.socket.setsockopt(zmq.HANDSHAKE_IVL, CLIENT_HANDSHAKE_MS)
            if local:
                self.socket.setsockopt(zmq.RECONNECT_IVL, LOCAL_RECONNECT_MS)
            self._acceptance = None
            if tracks_acceptance:
                self._acceptance = stack.enter_context(closing(AcceptanceMonitor(self.socket)))
            if self.address:
                connect(self.socket, self.address)
            self._resources = stack.pop_all()  # libzmq needs the short name to reconnect
        self.descriptor = get_option(self.socket, zmq.FD)
        self.created_at = now
        self.received_at = -NEVER
        self.greeted_at = NEVER  # when the first Hello since `received_at` was sent
        self.doubted_since = NEVER  # when DNS omitted the address, until the right node answers
        self.introduce_at = -NEVER
        self.is_up = False
        self.down_since = now  # NEVER while it is up
        # The server's version is None until it is requested, and "" until the response arrives.
        self.version: str | None = None
        self.is_protocol_in_doubt = False  # while the version is awaited, or if it has another one
        self.refusal: ErrorResponse | None = None  # held back until the version arrives
        # Outgoing frames wait here for the first connect. None once connected, or after CONNECT_S.
        self.buffered: list[_Frame] | None = []

    def close(self) -> None:
        self._resources.close()

    def is_accepted(self, now: float) -> bool:
        return bool(self._acceptance and self._acceptance.is_accepted(now))

    def events(self) -> int:
        return get_option(self.socket, EVENTS)

    def has_moved(self, now: float) -> bool:
        """Resolve the server's host name, and return whether to reconnect at another address.

        When the name resolves for the first time, this also connects the socket, and returns False.
        """
        if self.local:
            return False
        has_failed = not self.is_up and now - self.created_at >= ADDRESS_S
        is_answering = self.is_up and now - self.doubted_since < RECONNECT_S
        address = resolve(
            self.endpoint, self.address, has_failed=has_failed, is_answering=is_answering
        )
        if address and not self.address:
            self.address = address
            connect(self.socket, address)
        return address != self.address

    def incompatibility(self) -> str:
        """Return a message with the server's and the client's version, if they are incompatible.

        The result is "" unless the versions differ and one side could not understand the other.
        """
        if self.version == OWN_VERSION:
            return ""
        version = self.version or (self.refusal and "an unknown version")
        return f"{self.endpoint} runs {version}, but this is {OWN_VERSION}" if version else ""

    def is_down_too_long(self, now: float) -> bool:
        # A socket whose send queue is full is not up either, but it may still be receiving.
        return now - max(self.down_since, self.received_at) >= DOWN_S_MAX

    def needs_attention(self) -> bool:
        """Return whether the socket has an unread message, or its connection state changed."""
        events = self.events()
        return bool(events & READABLE) or bool(events & WRITABLE) is not self.is_up


class _StuckLimit(NamedTuple):
    seconds: float
    expires_at: float


class _LoggingObserver(Observer):
    def on_retry(self, old: str, new: str, reason: Reason) -> None:
        logger.debug("retrying the requests sent to %s: %s; sending them to %s", old, reason, new)

    def on_server_change(self, old: str, new: str, reason: Reason) -> None:
        logger.info("leader or node changed from %s to %s: %s", old, new, reason)


class Connections:
    """One client's sockets to the servers. The caller polls them and drives their I/O.

    ZeroMQ's file descriptors are edge-triggered, so polling alone can miss a response. After
    `flush` or `receive`, call `recheck` until it returns False.

    Args:
        target: The cluster to connect to.
        watch: A callback that adds a file descriptor to the caller's poller. The caller must call
            `receive` when the descriptor becomes readable.
        unwatch: A callback that removes a file descriptor from the poller before it is closed.
        diagnose: Whether to find out why servers are unreachable, to improve error messages.
        tracks_acceptance: Whether `is_accepted` works. That takes two more sockets per server.
    """

    def __init__(
        self,
        target: Target,
        watch: Callable[[int], object],
        unwatch: Callable[[int], object],
        *,
        diagnose: bool = True,
        tracks_acceptance: bool = False,
    ) -> None:
        check_uwsgi_allows_threads()  # libzmq and the resolver start threads
        self.core = ClerkCore(
            target.endpoints,
            SystemRandom(),
            monotonic(),
            target.credentials,
            forwarding=target.forwarding,
            restore_fingerprint=target.restore_fingerprint,
            observer=_LoggingObserver(),
            nodes_min=target.nodes_min,
            origin=target.origin,
        )
        self.follows_rotation = False  # whether a connection may have to change its key
        self.has_connected = False  # whether any server has ever completed a handshake
        self._encryption = target.encryption
        self._credentials = target.credentials
        self._forwarder = target.forwarding.operator if target.forwarding else None
        self._introduction = encode_introduction(target.name)
        self._tracks_acceptance = tracks_acceptance
        self._check_keys_at = 0.0
        self._wake_at = NEVER
        self._shared_context = _shared_context.get()
        self._context = self._shared_context.acquire()
        # Dropped at the first successful connection.
        self._probe = ConnectionProbe(self._context, self._encryption) if diagnose else None
        self._watch, self._unwatch = watch, unwatch
        self._by_endpoint: dict[str, Connection] = {}
        self._spares: dict[str, Connection] = {}  # they try the other key while a server is down
        self._replacements: dict[str, Connection] = {}  # they take over from stuck connections
        self._stuck_limits: dict[str, _StuckLimit] = {}  # only those that were doubled
        self._by_descriptor: dict[int, Connection] = {}
        self._nodes: dict[str, int] = {}  # the ID of the node that belongs at each endpoint
        self._is_closed = False
        self._maintain_at = 0.0
        self._backlogged: list[int] = []  # descriptors with more frames than one turn receives
        self._outgoing: list[tuple[str, _Frame]] = []
        self._unchecked: set[Connection] = set()  # used since the last check; signals may be lost

    @property
    def descriptors(self) -> list[int]:
        return list(self._by_descriptor)

    def receive(self, descriptors: Iterable[int] | None) -> list[Completion]:
        """Read responses from these sockets (all if None), and return the finished requests."""
        now = monotonic()
        backlogged, self._backlogged = self._backlogged, []
        for descriptor in self._by_descriptor if descriptors is None else backlogged:
            self._check(self._by_descriptor[descriptor], now)
        for descriptor in descriptors or ():
            connection = self._by_descriptor[descriptor]
            self._unchecked.add(connection)
            self._receive_one(connection, now)  # usually there is just one; recheck finds others
        if descriptors is None or now >= self._maintain_at:  # a busy client may never time out
            self._maintain(now)
        return self.core.take_completed()

    def step(self) -> list[Completion]:
        """Handle due timeouts and retries, and return the requests that have finished.

        Outgoing messages are buffered until `flush` is called.
        """
        if self._is_closed:
            return []
        now = monotonic()
        if self.follows_rotation and now >= self._check_keys_at:
            self._check_keys(now)
        messages, completed = self.core.turn(now)
        for endpoint, message in messages:
            self._outgoing.append(
                (endpoint, message if type(message) in _ENCODED_LAST else encode(message))
            )
        if completed:
            for endpoint in self.core.take_unresponsive():
                self._disconnect_if_silent(endpoint, now)
        return completed

    def flush(self) -> None:
        """Send the encoded messages back to back, so that libzmq's thread wakes only once."""
        outgoing, self._outgoing = self._outgoing, []
        for endpoint, frame in outgoing:
            self._send(endpoint, frame)

    def recheck(self) -> bool:
        """Check recently used sockets for input, and return whether there is more work to do.

        ZeroMQ's file descriptors are edge-triggered, and using a socket can consume its
        notification. `poll` alone could therefore miss a message.
        """
        unchecked, self._unchecked = self._unchecked, set()
        active = [connection for connection in unchecked if connection.needs_attention()]
        for connection in active:
            self._check(connection, monotonic())
        return bool(active) or self.core.has_completed

    def due(self) -> float:
        """Return the time of the next timeout or retry, when `step` must be called again."""
        if self._is_closed:
            return NEVER
        now = monotonic()
        due = now if self._backlogged else self.core.due(now)
        return due if self._wake_at == NEVER else min(due, self._wake_at)

    def error(
        self, make_error: ErrorFactory, outcome: Failed | Unknown, request: AnyRequest
    ) -> Exception:
        """Build the exception for a request that failed, or whose outcome is unknown.

        If the cluster was unreachable, the message lists the servers that were tried.
        """
        faults = self._probe.faults if self._probe else {}
        diagnosis = Diagnosis(self.core, self._encryption, self._by_endpoint, faults)
        outcome, details = diagnosis.explain(outcome, request)
        command = None if isinstance(request, NodeRequest) else request.command
        return make_error(outcome, command, self.core.limits, details)

    def incompatibility(self, endpoint: str) -> str:
        """Return `Connection.incompatibility` for a server, or "" without a connection."""
        connection = self._connection_to(endpoint)
        return connection.incompatibility() if connection else ""

    def is_protocol_in_doubt(self, endpoint: str) -> bool:
        """Return whether a server may speak another protocol, although it has responded."""
        connection = self._connection_to(endpoint)
        return connection is not None and connection.is_protocol_in_doubt

    def is_accepted(self, endpoint: str) -> bool:
        """Return whether a server has accepted the connection, even if it has sent nothing.

        A given endpoint that has not answered yet counts for every server that it may lead to.
        """
        now = monotonic()
        connection = self._connection_to(endpoint)
        if connection and connection.is_accepted(now):
            return True
        candidates = map(self._by_endpoint.get, self.core.addresses.candidates(endpoint))
        unidentified = [each for each in candidates if each and each.received_at == -NEVER]
        return any(each.is_accepted(now) for each in unidentified)

    def _connection_to(self, address: str) -> Connection | None:
        addresses = self.core.addresses
        endpoint = addresses.translate(address)
        return None if addresses.is_rejected(endpoint) else self._by_endpoint.get(endpoint)

    def disconnect(self, endpoint: str) -> None:
        """Close the connection to a server, if there is one. The next message opens a new one."""
        self._close(self._by_endpoint.pop(endpoint, None))
        self._close(self._spares.pop(endpoint, None))
        self._close(self._replacements.pop(endpoint, None))
        self.core.addresses.on_closed(endpoint)

    def _close(self, connection: Connection | None) -> None:
        if connection is None:
            return
        descriptor = connection.descriptor
        self._unwatch(descriptor)
        del self._by_descriptor[descriptor]
        self._unchecked.discard(connection)
        self._backlogged = [other for other in self._backlogged if other != descriptor]
        connection.close()

    def close(self) -> list[Completion]:
        """Close all connections, and return each pending request with the error that ends it."""
        self._is_closed = True
        self._stop_probing()
        for endpoint in list(self._by_endpoint):
            self.disconnect(endpoint)
        self._outgoing.clear()
        self._shared_context.release()
        return self.core.close()

    def _maintain(self, now: float) -> None:
        """Replace connections that are down, stuck or at outdated addresses. Diagnose failures."""
        self._maintain_at = now + REFRESH_S
        for connection in list(self._by_endpoint.values()):
            if connection.buffered is not None:  # an address that drops packets causes no event
                self._check(connection, now)
                self._maintain_at = now + CONNECT_S
            spare = self._spares.get(connection.endpoint)
            is_rerouted = connection.local != self._encryption.socket_of(connection.endpoint)
            if is_rerouted or connection.has_moved(now) or (spare and spare.has_moved(now)):
                self.disconnect(connection.endpoint)
                self.core.on_unreachable(connection.endpoint, now)
            elif not connection.local:
                self._verify_address(connection, now)
                self._replace_if_stuck(connection, now)
        for connections in (self._by_endpoint, self._spares, self._replacements):
            self._replace_those_down(connections, now)
        remote = [endpoint for endpoint, each in self._by_endpoint.items() if not each.local]
        if self._probe and remote:
            self._probe.poll(remote, now)

    def _replace_those_down(self, connections: dict[str, Connection], now: float) -> None:
        for endpoint, old in list(connections.items()):
            if old.is_down_too_long(now):
                self._check(old, now)  # it may have connected while this client was idle
            if not old.is_down_too_long(now):
                continue
            try:
                new = self._open(endpoint, old.server_key)
            except zmq.ZMQError, OSError:  # out of descriptors, so the next check tries again
                continue
            new.buffered = old.buffered  # requests must not wait for a server that is still down
            connections[endpoint] = new
            self._close(old)

    def _replace_if_stuck(self, connection: Connection, now: float) -> None:
        """Open a second connection beside one that is stuck, and switch over once it is up.

        A paused server completes no handshake, so the old connection stays until it answers there.
        """
        endpoint = connection.endpoint
        limit_s = self._stuck_limit_s(endpoint, now)
        if now - connection.greeted_at >= limit_s:
            self._check(connection, now)  # this process may have been paused, with input waiting
        replacement = self._replacements.get(endpoint)
        if now - connection.greeted_at < limit_s or (replacement and replacement.has_moved(now)):
            self._close(self._replacements.pop(endpoint, None))
        elif replacement is None:
            with suppress(zmq.ZMQError):  # out of descriptors, so the next check tries again
                self._replacements[endpoint] = self._open(endpoint, connection.server_key)
        elif replacement.is_up:
            logger.info("reconnected to %s, which was silent for %g s", endpoint, limit_s)
            self._stuck_limits[endpoint] = _StuckLimit(2 * limit_s, now + STUCK_MEMORY_S)
            self._by_endpoint[endpoint] = self._replacements.pop(endpoint)
            self._close(connection)
            self.core.on_unreachable(endpoint, now)
            self._check(replacement, now)

    def _stuck_limit_s(self, endpoint: str, now: float) -> float:
        limit = self._stuck_limits.get(endpoint)
        return limit.seconds if limit and now < limit.expires_at else STUCK_S

    def _verify_address(self, connection: Connection, now: float) -> None:
        """Ask which node is at an address that its host name no longer resolves to."""
        is_asking = connection.doubted_since != NEVER
        if (
            connection.is_up
            and not is_asking
            and is_omitted(connection.endpoint, connection.address)
        ):
            connection.doubted_since = now
            self._send(connection.endpoint, _IDENTITY_REQUEST)

    def _identify(self, connection: Connection, reply: ClientReply) -> None:
        """Learn which node belongs at an endpoint: the listed member, or the first to answer."""
        if isinstance(reply, MemberList):
            self._nodes |= {member.client: member.node for member in reply.members}
        elif isinstance(reply, (Welcome, Status)):
            expected = self._nodes.setdefault(connection.endpoint, reply.node)
            if reply.node == expected:
                connection.doubted_since = NEVER

    def _check_keys(self, now: float) -> None:
        """Drop the connections whose key was retired, and find the key that each server has."""
        self._check_keys_at = now + RELOAD_S
        self._wake_at = now + RETIREMENT_CHECK_S if len(self._encryption.public_keys) > 1 else NEVER
        for endpoint, connection in list(self._by_endpoint.items()):
            trusted, spare = self._encryption.server_keys(endpoint), self._spares.get(endpoint)
            if spare and (connection.is_up or spare.server_key not in trusted):
                self._close(self._spares.pop(endpoint))
            elif spare and spare.is_up:
                self._by_endpoint[endpoint] = self._spares.pop(endpoint)
                self._close(connection)
                spare.buffered = connection.buffered or []
                self._check(spare, now)
                continue
            if connection.server_key not in trusted:
                self.disconnect(endpoint)
                self.core.on_unreachable(endpoint, now)
            elif not connection.is_up:
                self._open_spare(connection)
        self._unchecked.update(self._by_descriptor.values())

    def _disconnect_if_silent(self, endpoint: str, now: float) -> None:
        connection = self._by_endpoint.get(endpoint)
        if connection and now - max(connection.created_at, connection.received_at) >= RECONNECT_S:
            self.disconnect(endpoint)
            self.core.on_unreachable(endpoint, now)

    def _check(self, connection: Connection, now: float) -> None:
        """Receive a server's responses, and handle any connect or disconnect event."""
        is_up = bool(self._receive_all(connection, now) & WRITABLE)
        if connection.buffered is None and is_up is connection.is_up:
            return
        was_up, connection.is_up = connection.is_up, is_up
        if is_up is not was_up:
            self._check_keys_at = now
            connection.down_since = NEVER if is_up else now
        if was_up and not is_up:  # the server may come back with another version
            connection.version = connection.refusal = None
            connection.is_protocol_in_doubt = False
            connection.doubted_since = connection.greeted_at = NEVER
            connection.introduce_at = -NEVER
        if connection is not self._by_endpoint[connection.endpoint]:  # a spare or a replacement
            return
        if is_up:
            self.has_connected = True
            self.core.addresses.on_connected(connection.endpoint)
            self._stop_probing()
        if is_up and connection.buffered is not None:
            buffered, connection.buffered = connection.buffered, None
            for frame in buffered:
                self._send(connection.endpoint, frame)  # the connection may be lost again by now
            self._unchecked.add(connection)
        elif was_up and not is_up:
            self.core.on_unreachable(connection.endpoint, now)
        elif connection.buffered is not None and now - connection.created_at >= CONNECT_S:
            connection.buffered = None
            self.core.on_unreachable(connection.endpoint, now)

    def _receive_all(self, connection: Connection, now: float) -> int:
        """Receive a batch of frames from one server, and return the socket's ZMQ_EVENTS flags.

        The first receive is attempted without checking the flags, which saves a system call.
        """
        for _ in range(RECEIVE_FRAMES_MAX):
            self._receive_one(connection, now)
            events = connection.events()
            if not events & READABLE:
                return events
        self._backlogged.append(connection.descriptor)
        return connection.events()

    def _receive_one(self, connection: Connection, now: float) -> None:
        try:
            frame = receive_frame(connection.socket, NO_BLOCK)
            reply = decode_reply(frame)
            if type(reply) is ErrorResponse and is_misunderstanding(reply):
                if reply.code == ErrorCode.BAD_VERSION:
                    connection.refusal = reply
                self._on_misunderstanding(connection, now)
            elif type(reply) is Counters and not reply.request_id:
                connection.version = version_of(reply)
                connection.is_protocol_in_doubt = not has_own_protocol(reply)
                self._on_misunderstanding(connection, now)
            elif type(reply) is Status and not reply.request_id:
                self._identify(connection, reply)
            elif connection.refusal is None or type(reply) is Welcome:
                # After a server has refused this client's protocol, its replies could be misread.
                # They are dropped while the refusal is pending, unless it welcomes the client.
                connection.refusal = None
                if type(reply) in _IDENTIFYING_REPLIES:
                    self._identify(connection, reply)
                self.core.on_reply(connection.endpoint, reply, now)
        except zmq.Again:
            pass
        except CodecError:
            self._on_misunderstanding(connection, now)
        else:
            connection.received_at = now
            connection.greeted_at = NEVER

    def _on_misunderstanding(self, connection: Connection, now: float) -> None:
        """Fail the affected calls once the server's version is known, so that errors name it."""
        if connection.endpoint in self.core.addresses.unconfirmed:
            connection.refusal = None
            self.core.on_unreachable(connection.endpoint, now)
            return
        if connection.version is None:
            connection.version = ""
            connection.is_protocol_in_doubt = True
            self._send(connection.endpoint, VERSION_REQUEST)
        refusal = connection.refusal
        if connection.version and refusal:
            connection.refusal = None
            self.core.on_reply(connection.endpoint, refusal, now)
        if connection.version not in ("", OWN_VERSION):
            self.core.forget_node(connection.endpoint, ErrorCode.BAD_VERSION)

    def _send(self, endpoint: str, frame: _Frame) -> None:
        try:
            connection = self._by_endpoint.get(endpoint) or self._connect(endpoint)
            self._unchecked.add(connection)
            if connection.buffered is None:
                if type(frame) is not bytes:
                    frame = self._encode_for(connection, frame)
                is_introduction_due = monotonic() >= connection.introduce_at
                if is_introduction_due and endpoint not in self.core.addresses.unconfirmed:
                    send_frame(connection.socket, self._introduction, NO_BLOCK)
                    connection.introduce_at = monotonic() + INTRODUCTION_S
                send_frame(connection.socket, frame, NO_BLOCK)
            else:
                connection.buffered.append(frame)
        except (zmq.ZMQError, OSError) as error:
            if error.errno in (EMFILE, ENFILE):
                self.core.on_no_descriptor(endpoint, monotonic())
            else:
                self.core.on_unreachable(endpoint, monotonic())
        except NoPublicKey:  # the other endpoints may not need the key
            self.core.on_unreachable(endpoint, monotonic())

    def _encode_for(self, connection: Connection, message: _Frame) -> bytes:
        if isinstance(message, Hello):
            if connection.is_up and connection.greeted_at == NEVER:
                connection.greeted_at = monotonic()
            return encode(message)
        assert isinstance(message, (Login, Forward, BootstrapRequest))
        credentials = self._forwarder if isinstance(message, Forward) else self._credentials
        if credentials and credentials.operator_secrets:
            # An empty secret would ask for a salt, instead of being refused.
            secrets = credentials.operator_secrets(connection.server_key) or (b"\0",)
            message = message._replace(secret=",".join(secret.hex() for secret in secrets))
        return encode(message)

    def _connect(self, endpoint: str) -> Connection:
        server_key = self._encryption.server_keys(endpoint)[0]
        connection = self._by_endpoint[endpoint] = self._open(endpoint, server_key)
        if server_key and self._encryption.follows_rotation:
            self.follows_rotation = True
            self._open_spare(connection)
        return connection

    def _open_spare(self, connection: Connection) -> None:
        endpoint = connection.endpoint
        for server_key in self._encryption.server_keys(endpoint):
            if server_key != connection.server_key and endpoint not in self._spares:
                with suppress(zmq.ZMQError):  # out of descriptors, so the next check tries again
                    self._spares[endpoint] = self._open(endpoint, server_key)

    def _open(self, endpoint: str, server_key: bytes) -> Connection:
        local = None if server_key else self._encryption.socket_of(endpoint)
        if endpoint == NO_ADDRESS and not local:
            raise FileNotFoundError(NO_DIRECTORY)
        connection = Connection(
            self._context,
            endpoint,
            server_key,
            local,
            monotonic(),
            tracks_acceptance=self._tracks_acceptance,
        )
        self._unchecked.add(connection)
        self._by_descriptor[connection.descriptor] = connection
        self._watch(connection.descriptor)
        self._maintain_at = min(self._maintain_at, connection.created_at + CONNECT_S)
        return connection

    def _stop_probing(self) -> None:
        if self._probe:
            self._probe.close()
            self._probe = None


class _SharedContext:
    """The ZeroMQ context, and its I/O thread, that all clients in a process share."""

    def __init__(self) -> None:
        self._context: Context | None = None
        self._users = 0
        self._lock = threading.RLock()  # reentrant, because garbage collection may close a client

    def acquire(self) -> Context:
        with self._lock:
            context = self._context = self._context or context_for_many_sockets()
            self._users += 1
            return context

    def release(self) -> None:
        with self._lock:
            self._users -= 1
            context = self._context
            if self._users == 0 and context:
                self._context = None
                context.term()


_shared_context = PerProcess(_SharedContext)
