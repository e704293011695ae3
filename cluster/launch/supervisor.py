"""Runs this machine's nodes as child processes, restarts them, and monitors the whole cluster."""

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple, Protocol

from ...client.admin.monitor import ClusterMonitor, ClusterStatus, NodeStatus
from ...client.admin.status import Leadership
from ...config import NodeAddress, is_loopback
from ...host.markers import CLOSED, FIRST_START
from ...host.members_file import KnownMembers, write_members_file
from ...messages.hello import MemberStage
from ...messages.supervisor import (
    SERVING_STATES,
    ChildState,
    Processes,
    ProcessReport,
    SupervisorResponse,
)
from ...net.curve import configured_encryption
from ...net.keys import follow_key
from ..control import ControlSocket
from ..files.data_directory import record_members
from ..files.logs import log_path, rotate_log
from ..handle import ClusterHandle
from .child import REFUSED_CODE, Child, RestartPolicy

STATUS_INTERVAL_S = 0.2
LOG_ROTATION_INTERVAL_S = 2.0

HEALTHY_STATUS_INTERVAL_S = 0.8
"""How often a healthy cluster without a live view is polled. Polls cost an idle node much CPU."""

AWAITED_STATUS_INTERVAL_S = 0.012
"""The polling interval per node while the nodes start or stop, when a caller is waiting."""

STRAGGLER_WAIT_S = 1.0
"""Once the cluster is serving, how long startup waits for the other nodes to respond or exit."""

ACTIONS: dict[str, Callable[[Child, float], str]] = {
    "start": Child.start,
    "stop": Child.stop,
    "restart": Child.restart,
    "kill": lambda child, _: child.kill(),
    "crash": lambda child, _: child.crash(),
    "pause": lambda child, _: child.pause(),
    "resume": lambda child, _: child.resume(),
    "partition": lambda child, _: child.partition(),
    "heal": lambda child, _: child.heal(),
}


class Observer(Protocol):
    """Receives events and cluster status updates from the supervisor, to display them."""

    wants_counters: bool
    """Whether status updates should include the nodes' counters, which are expensive to poll."""

    def on_event(self, event: str) -> None:
        """Handle a human-readable event, such as "node1 stopped"."""

    def on_view(self, view: ClusterStatus) -> None:
        """Handle the cluster's current status. Called several times a second."""


class StartupWaiter(NamedTuple):
    """A caller that waits for the cluster to start.

    Attributes:
        deadline: The `time.monotonic()` at which the supervisor gives up and stops the nodes.
        notify: Called once, with "" when the cluster is serving or with the reason it failed.
        fails_fast: Give up at a node's first error, even if a later start might succeed.
    """

    deadline: float
    notify: Callable[[str], None]
    fails_fast: bool = False


class Supervisor:
    """Starts, monitors and restarts this machine's nodes.

    It is single-threaded, and keeps each loop iteration short so that control requests and signals
    are handled promptly.
    """

    def __init__(self, cluster: ClusterHandle, observer: Observer, waiter: StartupWaiter) -> None:
        """Prepare to supervise the nodes whose host is this machine.

        Args:
            cluster: The cluster's settings and current members.
            observer: Receives log messages and the cluster's status, for display.
            waiter: Is notified when startup has succeeded or failed.
        """
        self._config = config = cluster.config
        self._runs = cluster.runs
        self._selector = cluster.selector
        self._observer = observer
        self._waiter = waiter
        self._known_members = cluster.known_members()
        self._non_voters: set[int] = set()
        self._children = {node.name: self._new_child(node.name) for node in cluster.local_nodes}
        self._leaving: dict[str, Child] = {}  # nodes that were removed, or moved to another machine
        operator = follow_key(config.data_directory).operator()
        self._control = ControlSocket(config.data_directory)
        self._monitor = ClusterMonitor(
            config.cluster,
            config.nodes,
            self._known_members,
            configured_encryption(config),
            operator,
            with_counters=observer.wants_counters,
        )
        self._status = self._monitor.status()
        self._leadership = Leadership(None, 0)
        self._waiting_reasons: set[str] = set()
        self._has_started = False
        self._serving_since = float("inf")
        self._exit_code = 0
        self._stops_requested = 0
        self._stops_handled = 0
        self._next_log_rotation = 0.0
        self._failing_writes: set[str] = set()

    def run(self) -> int:
        """Run until a stop was requested and all nodes have exited. Return the exit code."""
        try:
            for child in self._children.values():
                self._emit(child.start(time.monotonic()))
            while not self._stops_handled or any(child.pid for child in self._all_children()):
                # One turn sends a status request, and the next reads the response.
                self._control.serve(self._status_interval_s() / 2, self._handle)
                self._turn(time.monotonic())
                self._observer.on_view(self._status)
        finally:
            for child in self._all_children():
                child.kill()  # leave no node behind, even after an exception
            self._control.close()
            self._monitor.poller.close()
        return self._exit_code

    def request_stop(self) -> None:
        """Request a graceful shutdown of all nodes. Safe to call from a signal handler.

        If this is called a second time, the nodes are killed.
        """
        self._stops_requested += 1

    def _new_child(self, name: str) -> Child:
        policy = RestartPolicy(self._config.supervisor.stop_timeout_ms / 1000)
        log = log_path(self._config.data_directory, name)
        return Child(name, self._selector.node_command(name), log, policy)

    def _all_children(self) -> list[Child]:
        return [*self._children.values(), *self._leaving.values()]

    def _turn(self, now: float) -> None:
        while self._stops_handled < self._stops_requested:
            self._stop(now)
        for child in self._all_children():
            self._emit(child.turn(now))
        self._monitor.poller.interval_s = self._status_interval_s()
        self._status = self._monitor.poll(0, self._processes())
        self._track_leader()
        self._track_waiting_reasons()
        if not self._stops_handled:
            self._track_members(now)
            if not self._has_started:
                self._permit_bootstrap()
                self._check_startup(now)
        if now >= self._next_log_rotation:
            self._next_log_rotation = now + LOG_ROTATION_INTERVAL_S
            for name in (*self._children, "launcher"):
                log = log_path(self._config.data_directory, name)
                rotate = partial(rotate_log, log, self._config.logging.file_bytes_max)
                self._try_write(f"rotate {log}", rotate)

    def _try_write(self, description: str, write: Callable[[], None]) -> bool:
        """Return whether `write` succeeded. A failure is logged once, and stops no node."""
        try:
            write()
        except OSError as error:
            if description not in self._failing_writes:
                self._emit(f"cannot {description}, and will keep trying: {error}")
            self._failing_writes.add(description)
            return False
        self._failing_writes.discard(description)
        return True

    def _status_interval_s(self) -> float:
        if not self._has_started or self._stops_handled:
            return AWAITED_STATUS_INTERVAL_S * len(self._config.nodes)
        is_healthy = self._leadership.leader and all(node.report for node in self._status.nodes)
        if is_healthy and not self._observer.wants_counters:
            return HEALTHY_STATUS_INTERVAL_S
        return STATUS_INTERVAL_S

    def _stop(self, now: float) -> None:
        self._stops_handled += 1
        self._emit("stopping" if self._stops_handled == 1 else "killing the remaining nodes")
        for child in self._all_children():
            if self._stops_handled > 1:
                child.kill()
            elif child.state is not ChildState.REFUSED:  # keep this state for the last update
                child.stop(now)

    def _handle(self, action: str, name: str) -> SupervisorResponse:
        if action == "down":
            self.request_stop()
        elif action != "report":
            child = self._children.get(name)
            if action not in ACTIONS:
                return SupervisorResponse(error=f"unknown action {action}")
            if child is None:
                return SupervisorResponse(error=f"{name} does not run on this machine")
            if self._stops_handled:
                return SupervisorResponse(error="the cluster is stopping")
            if not child.allows(action):
                return SupervisorResponse(
                    error=f"cannot {action} {name}: it is {child.state.value}"
                )
            self._emit(ACTIONS[action](child, time.monotonic()))
        return SupervisorResponse(nodes=self._reports())

    def _reports(self) -> Processes:
        """Return `_processes`, with what the nodes and the supervisor itself are doing."""
        processes = self._processes()
        nodes = self._monitor.status(processes).nodes
        statuses = {node.name: node.report.status for node in nodes if node.report}
        reports = {}
        for name, process in processes.items():
            status = statuses.get(name)
            is_starting = not self._has_started and process.state is ChildState.RUNNING
            reports[name] = replace(
                process,
                responds=status is not None,
                waiting_reason=status.reason if status else "",
                is_starting_or_stopping=is_starting or self._stops_requested > 0,
            )
        return reports

    def _track_members(self, now: float) -> None:
        """Start, restart and stop node processes as members are added, moved and removed."""
        if listed := self._status.listed:
            self._non_voters = listed.keys() - self._status.voters
        if self._config.moved_from and not self._status.leader:
            return  # once a mistyped address is saved, only `member move` can correct it
        known = self._monitor.known
        if known != self._known_members:
            if not self._try_write("save the member list", partial(self._save_members, known)):
                return  # nodes read it on startup
            self._known_members = known
            previous = self._config.nodes
            self._config = self._config.with_nodes(known.nodes(previous))
            self._monitor.configure(self._config.nodes)
            self._reconcile_children(set(previous), now)
            self._status = self._monitor.status(self._processes())

    def _save_members(self, known: KnownMembers) -> None:
        data = self._config.data_directory
        write_members_file(data, known)
        record_members(data, known.nodes(self._config.nodes))

    def _reconcile_children(self, previous: set[NodeAddress], now: float) -> None:
        local = {node.name: node for node in self._config.nodes if self._runs(node)}
        previous_names = {node.name for node in previous}
        for name in previous_names & self._children.keys() - local.keys():
            self._emit(f"{name} was removed or moved to another machine")
            self._leaving[name] = self._children.pop(name)
            self._emit(self._leaving[name].stop(now))
        for name, node in local.items():
            if node in previous:
                continue
            child = self._children.setdefault(name, self._leaving.pop(name, self._new_child(name)))
            has_moved = name in previous_names
            self._emit(child.restart(now) if has_moved else child.start(now))

    def _processes(self) -> Processes:
        return {
            name: ProcessReport(
                state=child.state, since_ms=child.since_ms, pid=child.pid, reason=child.reason
            )
            for name, child in self._children.items()
        }

    def _local_nodes(self) -> list[NodeStatus]:
        return [node for node in self._status.nodes if node.state]

    def _track_leader(self) -> None:
        previous = self._leadership
        leader, term = self._status.leadership
        self._leadership = Leadership(leader, max(term, previous.term))
        if self._leadership == previous or self._stops_handled:
            return
        if leader:
            self._emit(f"{leader} became leader in term {term}")
        elif previous.leader:
            self._emit(f"no leader (was {previous.leader})")
        else:
            self._emit(f"no leader yet in term {term}")

    def _track_waiting_reasons(self) -> None:
        """Log why nodes cannot form or join the cluster yet. Each reason is logged once."""
        reasons = {status.reason for status in self._status.statuses.values() if status.reason}
        for reason in sorted(reasons - self._waiting_reasons):
            self._emit(reason)
        self._waiting_reasons = reasons

    def _may_bootstrap(self) -> bool:
        is_local_cluster = all(is_loopback(node.host) for node in self._config.nodes)
        return is_local_cluster and FIRST_START.exists(self._config.data_directory)

    def _permit_bootstrap(self) -> None:
        """Allow the nodes to form a new cluster, if all are local and this is their first start."""
        if not self._may_bootstrap():
            return
        closed = FIRST_START.read(self._config.data_directory) == CLOSED
        for node in self._status.nodes:
            if node.report and node.report.status.role == MemberStage.WAITING:
                self._monitor.poller.permit_bootstrap(node.endpoint, closed=closed)

    def _check_startup(self, now: float) -> None:
        if self._is_serving() and self._stragglers_settled(now):
            self._has_started = True
            state = "waiting" if self._is_bootstrapping() else "up"
            self._emit(f"{self._config.cluster} is {state}")
            self._waiter.notify("")
        elif reason := self._fatal_startup_error():
            self._give_up(REFUSED_CODE, reason)
        elif self._waiter.fails_fast and self._errors():
            self._give_up(1, self._errors())
        elif now >= self._waiter.deadline:
            states = ", ".join(
                f"{child.name} {child.state.value}" + (f" ({child.reason})" if child.reason else "")
                for child in self._children.values()
            )
            details = "; ".join(sorted(self._waiting_reasons)) or states
            if self._status.waiting & self._status.voters:
                details = self._status.no_leader_advice
            self._give_up(1, f"timed out waiting for a leader: {details}")

    def _errors(self) -> str:
        children = self._children.values()
        return "; ".join(f"{child.name} failed: {child.error}" for child in children if child.error)

    def _stragglers_settled(self, now: float) -> bool:
        """Return whether to stop waiting for slow nodes and report the result of startup.

        The supervisor waits until every node has responded or exited, so that it can name the nodes
        that failed. The wait is limited to `STRAGGLER_WAIT_S`.
        """
        self._serving_since = min(self._serving_since, now)
        return now - self._serving_since >= STRAGGLER_WAIT_S or all(
            node.report or node.state not in SERVING_STATES for node in self._local_nodes()
        )

    def _is_serving(self) -> bool:
        """Return whether startup is complete, which normally means that a quorum has a leader.

        If this machine runs fewer nodes than a quorum, it is enough that the local nodes are up.
        The same goes for one node of several, which may be a learner.
        """
        is_one_of_several = len(self._children) == 1 < len(self._config.nodes)
        if is_one_of_several or len(self._children) < self._quorum():
            # An election needs nodes on other machines, so wait only for the local ones.
            return all(map(_is_up, self._local_nodes()))
        leader = self._status.leader
        term = self._leadership.term
        if not leader:  # nodes that wait for `kvorum bootstrap` must keep running
            is_waiting = self._is_bootstrapping() and not self._may_bootstrap()
            return is_waiting and all(map(_is_up, self._local_nodes()))
        statuses = self._status.statuses.values()
        followers = sum((status.leader, status.term) == (leader, term) for status in statuses)
        endpoint = self._status.endpoint(leader)
        return followers >= self._quorum() and self._monitor.poller.has_majority(endpoint)

    def _fatal_startup_error(self) -> str:
        """Return why the cluster can never start, or "" if it still might."""
        refused = [child for child in self._children.values() if child.state is ChildState.REFUSED]
        remaining = len(self._config.nodes) - len(refused)
        # Nodes that were added later may be learners, which the quorum does not need.
        quorum_possible = remaining >= self._quorum() or self._known_members.updated
        can_start = quorum_possible and len(refused) < len(self._children)
        if not refused or (can_start and not self._is_bootstrapping()):
            return ""
        return "; ".join(f"{child.name} refused to start: {child.reason}" for child in refused)

    def _is_bootstrapping(self) -> bool:
        """Return whether all local nodes are waiting for other nodes to form the cluster with."""
        return all(
            node.report and node.report.status.role == MemberStage.WAITING and _is_up(node)
            for node in self._local_nodes()
            if node.state is not ChildState.REFUSED
        )

    def _give_up(self, exit_code: int, reason: str) -> None:
        self._exit_code = exit_code
        self._emit(f"giving up: {reason}")
        self._waiter.notify(reason)
        self.request_stop()

    def _quorum(self) -> int:
        return sum(node.node_id not in self._non_voters for node in self._config.nodes) // 2 + 1

    def _emit(self, event: str) -> None:
        if event:
            self._observer.on_event(event)


def _is_up(node: NodeStatus) -> bool:
    """Return whether a node has joined the cluster, or has reported why it cannot join yet."""
    status = node.report and node.report.status
    return bool(status and (status.role != MemberStage.WAITING or status.reason))
