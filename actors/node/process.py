"""Runs the threads of a node's process in each of its phases: bootstrap, serving and repair."""

import errno
import os
import queue
import signal
import socket
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Event

from ...config import Config
from ...host.logging import EventLog
from ...host.markers import OUTDATED
from ...host.markers.key_generation import check_generation, record_generation
from ...host.markers.last_address import Addressing
from ...host.markers.outdated import describe_outdated
from ...host.output import finish_output
from ...kv.region.hash_check import StateMismatch
from ...messages.client import CounterList
from ...messages.history import CorruptRecord
from ...messages.payload import UnsupportedFeatureLevel
from ...net.curve import Encryption
from ...net.keys import follow_key
from ...net.sockets import IO_THREADS, Context, PortUnavailable, context_for_many_sockets
from ...platforms.signals import stop_signals
from ...platforms.systemd import Notifier
from ...raft.replication import LogRegressionError
from ...raftstore.outdated import OutdatedCopy
from ...storage.damage import mark_damaged
from ...storage.errors import LOG, STATE, Damaged, StorageUnusable
from ...storage.lmdb_env import ReadFailed
from ..connections.zap import ZapActor
from ..loop import Actor, ActorThread

CLEAN, FAILED, REFUSED = 0, 1, 2
"""The exit codes of a node's process.

`CLEAN` means that it stopped on request, `FAILED` that a restart may help, and `REFUSED` that an
operator must intervene.
"""

FINISHED = -1
"""Returned instead of an exit code when bootstrap or repair is done and the process continues."""

SIGNAL_CHECK_S = 0.5

CORRUPTION_ERRORS = (CorruptRecord, ReadFailed, StateMismatch)

FATAL_ERRORS = (PortUnavailable, UnsupportedFeatureLevel, StorageUnusable)
"""Errors whose message says why the node cannot run, so that they need no traceback."""

_TEMPORARY = {
    errno.EADDRNOTAVAIL,
    errno.EDQUOT,
    errno.EIO,
    errno.ENFILE,
    errno.ENOBUFS,
    errno.ENOMEM,
    errno.ENOSPC,
}
_IN_USE = {errno.EADDRINUSE, errno.EWOULDBLOCK}

Plan = tuple[str, Callable[[], Actor]]
"""Describes an actor thread: its name and the actor's factory."""

_CREATED, _FINISHED = "created", "finished"


def refusal_code(error: BaseException, *, is_unattended: bool) -> int:
    """Return `FAILED` if the cause of an error can go away by itself, and otherwise `REFUSED`.

    A port or a lock that another process holds counts only for an unattended node. Under `kvorum
    up` or `kvorum.open`, a user is waiting to be told.
    """
    cause = error if isinstance(error, OSError) else error.__context__
    if not isinstance(cause, OSError):
        return REFUSED
    is_temporary = isinstance(cause, socket.gaierror) or cause.errno in _TEMPORARY
    return FAILED if is_temporary or (is_unattended and cause.errno in _IN_USE) else REFUSED


class NodeProcess:
    """Runs the actors of each phase of a node's process: bootstrap, serving and repair.

    Args:
        config: The cluster's configuration.
        name: The node's name.
        data: The data directory, which contains cluster.key and a subdirectory for each node.
        log: The node's event log.
        partitioned: While this is set, all traffic to and from other nodes is dropped.
        notifier: Notifies systemd when the node's ports are open, and when the node stops.
        gateway_counters: Returns the health of the node's etcd gateway, on any thread.
        addressing: What the node records as its last address.

    Attributes:
        key: The cluster key. The main thread updates it, and the actors follow on their next tick.
        encryption: How to connect to the client ports of other nodes.
        path: The node's own directory.
        repairs: How often the node has replaced its damaged log or state.
    """

    context: Context
    """The ZeroMQ context of the actors that are running."""

    def __init__(
        self,
        config: Config,
        name: str,
        data: Path,
        log: EventLog,
        partitioned: Event,
        notifier: Notifier,
        gateway_counters: Callable[[], CounterList] | None,
        addressing: Addressing | None = None,
    ) -> None:
        self.config = config
        self.address = config.node(name)
        self.addressing = addressing
        self._key_source = follow_key(data)
        self.key = self._key_source.current()
        check_generation(data, self.key)
        self.encryption = Encryption(config.client_encryption, self._key_source)
        self.path = data / name
        self.log = log
        self.partitioned = partitioned
        self.repairs = 0
        self._notifier = notifier
        self.gateway_counters: Callable[[], CounterList] = gateway_counters or tuple
        self._is_ready = False
        self._events: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._is_stopping = False

    def finish(self) -> None:
        """Stop the running actor threads, so that the node moves on to its next startup phase.

        An actor calls this when it has completed a bootstrap or a repair. It is thread-safe.
        """
        self._events.put(_FINISHED)

    def on_repaired(self, part: str, moved_to: Path) -> None:
        """Count and log a completed repair of the node's data.

        `part` says whether the Raft log or the key-value state was replaced, and `moved_to` is
        where the damaged files are kept.
        """
        self.repairs += 1
        self.log.event("repaired", "warning", part=part, moved_to=moved_to)

    def run_actors(self, plans: list[Plan]) -> int:
        """Run one thread per actor, until an actor ends or calls `finish`, or a signal arrives.

        Each call creates its own ZeroMQ context, because ports are released only when the context
        is destroyed.

        Returns:
            `FINISHED` if an actor called `finish`, so that the node should go on to its next phase.
            Otherwise, the exit code for the process.

        Raises:
            Damaged: An actor has found the log or the state damaged.
            LogRegressionError: The log has lost entries that the node had acknowledged.
            StorageUnusable: The node cannot run. The other `FATAL_ERRORS` are raised too.
        """
        for number in stop_signals():
            signal.signal(number, self._on_signal)
        self.context = context_for_many_sockets(IO_THREADS)
        self._events = queue.SimpleQueue()  # discards the events of earlier actors
        if self._is_stopping:
            self._events.put("signal")
        zap: Plan = ("zap", lambda: ZapActor(self.context, self.log))
        threads = [
            ActorThread(name, partial(self._create, factory), self._events.put)
            for name, factory in (zap, *plans)
        ]
        for thread in threads:
            thread.start()
        ended = self._wait(len(threads))
        if ended != _FINISHED:
            self.log.event("stopping", reason=ended)
        stop_s = self.config.supervisor.stop_timeout_ms / 1000
        stopped = [thread.stop(stop_s) for thread in reversed(threads)]
        failures = {thread.name: thread.failure for thread in threads if thread.failure}
        error = self._data_error(failures) or self._fatal_error(failures)
        if not all(stopped):
            if error:
                self.log.event("refused", "error", reason=error)
            finish_output()
            os._exit(FAILED)  # a stuck thread must not keep a dead node alive
        self.context.destroy(linger=0)
        if error:
            raise error
        if failures:
            return FAILED
        return FINISHED if ended == _FINISHED else CLEAN

    def _create(self, factory: Callable[[], Actor]) -> Actor:
        actor = factory()
        self._events.put(_CREATED)
        return actor

    def _wait(self, actors: int) -> str:
        """Wait until the node's actor threads must stop, and return the reason.

        `actors` is the number of those threads. Once all have started, systemd is notified that the
        node is ready.
        """
        while (event := self._next_event()) == _CREATED:
            actors -= 1
            # Readiness does not wait for a leader. That needs other nodes or `kvorum bootstrap`,
            # which the operator may start only after `systemctl start` has returned.
            if not actors and not self._is_ready:
                self._is_ready = True
                self._notifier.ready()
        if self._is_stopping:
            self._notifier.stopping()
        return event

    def _next_event(self) -> str:
        # If another thread receives a signal, its handler runs only once this thread wakes up.
        while True:
            self._reload_key()
            with suppress(queue.Empty):
                return self._events.get(timeout=SIGNAL_CHECK_S)

    def _reload_key(self) -> None:
        key = self._key_source.current()
        record_generation(self.path.parent, key)
        if key != self.key:
            self.key = key
            event = f"key_{key.stage.name.lower()}"
            self.log.event(event, generation=key.generation, fingerprint=key.fingerprint)

    def _on_signal(self, *_: object) -> None:
        self._is_stopping = True
        self._events.put("signal")

    def _data_error(self, failures: dict[str, BaseException]) -> BaseException | None:
        """Return the first actor failure that indicates damaged or lost data, or None if none does.

        Corruption is also marked on disk, so that a restart does not forget it. The node recovers
        from such failures by replacing its data.
        """
        for name, failure in failures.items():
            error = failure
            if isinstance(failure, OutdatedCopy):
                with suppress(OSError):  # without the marker, the members stop this node again
                    OUTDATED.create(self.path)
                self.log.event("outdated_copy", "error", reason=failure)
                return StorageUnusable(describe_outdated(self.path))
            if isinstance(failure, CORRUPTION_ERRORS):
                error = Damaged(LOG if name == "logwriter" else STATE, failure)
            if isinstance(error, Damaged):
                mark_damaged(self.path, error)
            if isinstance(error, (Damaged, LogRegressionError)):
                return error
        return None

    def _fatal_error(self, failures: dict[str, BaseException]) -> BaseException | None:
        """Return the first of the threads' `FATAL_ERRORS`, and log their other failures."""
        fatal = [failure for failure in failures.values() if isinstance(failure, FATAL_ERRORS)]
        for name, failure in failures.items():
            if failure not in fatal:
                trace = "".join(traceback.format_exception(failure))
                self.log.event("actor_failed", "error", actor=name, trace=trace)
        return fatal[0] if fatal else None
