"""Decides whether a node with a new address has moved, or may be a copy. It contacts nobody."""

import math
import signal
import time
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from threading import Event

from ...config import Config, ConfigError
from ...host.logging import EventLog
from ...host.markers.last_address import LastAddress
from ...kv.region.replica import load_machine
from ...kv.state.machine import StateMachine
from ...messages.meta import MemberAddress
from ...messages.peer import SYSTEM_REGION, AppendEntries, Heartbeat
from ...net.sockets import Socket
from ...platforms.signals import stop_signals
from ...platforms.systemd import Notifier
from ...storage.boot import load_region
from ...storage.directory import lock_node, open_environments
from ...storage.errors import Damaged, OutOfSpace
from ...storage.identity import Identity, MemberFile
from ...storage.log import LogStore
from ...storage.state import StateStore
from ..connections.member_key import create_member_key, read_member_keys
from ..connections.peers import PeerTransport
from ..loop import Actor, Handler
from .ports import new_bootstrap
from .process import CORRUPTION_ERRORS, FATAL_ERRORS, FINISHED, NodeProcess, refusal_code

LEADER_WAIT_S = 3.0
"""How long a node listens for a leader if a user is waiting to be told the result."""

MAY_BE_A_COPY = (
    "{name} last ran at {old}, but is configured at {new}. It may be a copy of a running node, so"
    " it contacts nobody until a leader calls it there. To copy a cluster, start empty nodes with a"
    " new key, and run `kvorum bootstrap --from BACKUP`. If the node has really moved, start the"
    " other nodes, and run `kvorum member move {name} {new}` unless you already have. If they"
    " cannot elect a leader, list every moved node in each host's config, as in"
    ' `moved_from: {{{name}: "{old}"}}`, and restart the nodes'
)


def check_move(
    config: Config,
    name: str,
    last: LastAddress,
    notifier: Notifier,
    *,
    is_generated: bool,
    is_unattended: bool,
) -> int | None:
    """Return None if the node may run at its address in `config`, and otherwise an exit code."""
    log = EventLog(name, config.logging.level, config.logging.format, notifier.on_event)
    try:
        process = NodeProcess(config, name, config.data_directory, log, Event(), notifier, None)
        identity = Identity(process.key.cluster, process.address.node_id)
        with closing(lock_node(process.path, identity, create_member_key)) as member:
            if _is_explained_by_data(process, member, last, is_generated=is_generated):
                return None
            wait_s = math.inf if is_unattended else LEADER_WAIT_S
            return _wait_for_leader(process, member, last, wait_s)
    except (*FATAL_ERRORS, ConfigError, OSError) as error:
        log.event("refused", "error", reason=error)
        return refusal_code(error, is_unattended=is_unattended)


def _is_explained_by_data(
    process: NodeProcess, member: MemberFile, last: LastAddress, *, is_generated: bool
) -> bool:
    if last.is_local_original:
        return True
    node = process.address
    try:
        recorded = _recorded_members(member)
    except (Damaged, OutOfSpace, *CORRUPTION_ERRORS):
        return False
    if own := recorded.get(node.node_id):
        moved_from = process.config.moved_from.get(node.name)
        return own.peer == node.peer or own.client == moved_from
    # A new base port changes every address, so only a recorded one could lead to the original.
    return (is_generated or last.addressing.is_generated) and not recorded


def _recorded_members(member: MemberFile) -> Mapping[int, MemberAddress]:
    """Return the members that were added or moved, as of the end of the node's log."""
    directory = open_environments(member)
    try:
        with closing(StateStore(directory.state)) as state:
            _, base, entries, _ = load_region(LogStore(directory.log), state, SYSTEM_REGION)
            machine = load_machine(StateMachine, state, base)
            for index, entry in enumerate(entries, base.last_included_index + 1):
                if index > machine.applied_index:
                    machine.apply(index, entry)
    finally:
        directory.close_environments()
    return {node: each for node, each in machine.catalog.members.items() if each and each.peer}


def _wait_for_leader(
    process: NodeProcess, member: MemberFile, last: LastAddress, wait_s: float
) -> int | None:
    """A node that was down during `member move` learns of it when the leader calls it here."""
    node = process.address
    reason = MAY_BE_A_COPY.format(name=node.name, old=last.addressing.client, new=node.client)
    process.log.event("waiting", "warning", reason=reason)
    was_called = Event()
    listener = partial(LeaderListener, process, member, was_called, wait_s)
    handlers = {number: signal.getsignal(number) for number in stop_signals()}
    code = process.run_actors([("moved", listener)])
    for number, handler in handlers.items():  # the node runs in another `NodeProcess`
        signal.signal(number, handler)
    if code != FINISHED:
        return code
    if was_called.is_set():
        return None
    raise ConfigError(reason)


class LeaderListener(Actor):
    """Listens on the peer port until a leader calls, for at most `wait_s` seconds."""

    def __init__(
        self, process: NodeProcess, member: MemberFile, was_called: Event, wait_s: float
    ) -> None:
        super().__init__()
        self._process = process
        self._was_called = was_called
        self._transport = PeerTransport(
            process.context,
            process.key,
            read_member_keys(process.path, member.state.incarnation, process.key),
            process.address.node_id,
            process.config.listen_address(process.address, "peer"),
            endpoints={},
            bootstrap=new_bootstrap(process, member.state),
            partitioned=process.partitioned,
        )
        self._deadline = time.monotonic() + wait_s

    def sockets(self) -> dict[Socket, Handler]:
        """Return the peer port's socket, with its message handler."""
        return {self._transport.listener.router: self._on_peer}

    def tick(self) -> None:
        """Give up at the deadline."""
        if time.monotonic() >= self._deadline:
            self._process.finish()

    def close(self) -> None:
        """Close the peer port."""
        self._transport.close()

    def _on_peer(self, frames: list[bytes]) -> None:
        messages, _ = self._transport.receive(frames)
        if any(isinstance(message, Heartbeat | AppendEntries) for message in messages):
            self._was_called.set()
            self._process.finish()
