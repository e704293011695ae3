"""Keeps the nodes of this machine running, and watches the whole cluster."""

import socket
import time
from collections import deque
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from ..actors.host.members_file import read_members_file, write_members_file
from ..actors.net.curve import encryption_of
from ..actors.net.keys import read_key
from ..cli.kvorum.screen import NodeView, Screen, View, reason_of
from ..client.status import Answer, Leadership, StatusPoller, is_from, latest_members, leadership
from ..config import Config, NodeAddress
from ..messages.access import operator_secret
from ..messages.client import Status
from ..messages.hello import MemberStage
from .child import REFUSED_CODE, RUNS, Child, ChildState, RestartTimes
from .control import Report, SupervisorCommand, SupervisorSocket
from .logs import bound_log, log_of

TURN_S = 0.1
STATUS_INTERVAL_S = 0.2
LOG_CHECK_S = 2.0

SLOW_NODE_S = 1.0
"""How long `up --detach` waits for the last nodes to answer or end, once the cluster serves."""

EVENTS_MAX = 200

ACTIONS: dict[str, Callable[[Child, float], str]] = {
    "start": Child.start,
    "stop": Child.stop,
    "restart": Child.restart,
    "kill": lambda child, _: child.kill(),
    "pause": lambda child, _: child.pause(),
    "resume": lambda child, _: child.resume(),
    "crash": lambda child, _: child.crash(),
    "cut": lambda child, _: child.cut(),
    "heal": lambda child, _: child.heal(),
}
"""The verbs of the command line that act on one node."""


class StartGoal(NamedTuple):
    """The start that `up --detach` waits for.

    `report` is called once: with an empty text when the cluster serves, or else with the reason.
    """

    timeout_s: float
    report: Callable[[str], None]


class Supervisor:
    """Runs in one thread; its turns are short, so that commands and signals do not wait."""

    def __init__(
        self,
        config: Config,
        command: Callable[[str], Sequence[str]],
        endpoint: str,
        screen: Screen,
        goal: StartGoal | None,
    ) -> None:
        """`command` returns the command line that starts the node of that name."""
        self._config = config
        self._known_members = read_members_file(config.data_directory)
        self._members_at = 0  # the applied index of the state that told of them
        self._learners: set[int] = set()
        self._command = command
        self.children = {
            node.name: self._child(node.name) for node in config.nodes if is_local(node.host)
        }
        self._leaving: dict[str, Child] = {}  # nodes that were removed, or moved to another machine
        key = read_key(config.data_directory)
        self._cluster_id = key.cluster
        self._screen = screen
        self._goal = goal
        self._command_socket = SupervisorSocket(endpoint)
        self._status_poller = StatusPoller(
            _endpoints(config),
            STATUS_INTERVAL_S,
            encryption_of(config),
            operator_secret(key.secret),
            with_counters=screen.is_live,
        )
        self._events: deque[str] = deque(maxlen=EVENTS_MAX)
        self._leadership = Leadership(None, 0)
        self._reasons: set[str] = set()  # why nodes do not take part
        self._has_started = False
        self._serves_since = float("inf")
        self._exit_code = 0
        self._stop_requests = 0
        self._stops = 0  # requests that were executed
        self._log_check_due_at = 0.0
        self._goal_due_at = time.monotonic() + (goal.timeout_s if goal else float("inf"))

    def _child(self, name: str) -> Child:
        config = self._config
        times = RestartTimes(
            config.supervisor.stop_timeout_ms / 1000,
            config.supervisor.restart_delay_ms_min / 1000,
            config.supervisor.restart_delay_ms_max / 1000,
            config.supervisor.restart_healthy_ms / 1000,
        )
        return Child(name, self._command(name), log_of(config.data_directory, name), times)

    def run(self) -> int:
        """Run until all nodes were stopped on request; returns the exit code."""
        try:
            for child in self.children.values():
                self._log_event(child.start(time.monotonic()))
            while not self._stops or any(child.pid for child in self._all_children()):
                for command in self._command_socket.wait(TURN_S):
                    self._command_socket.answer(command, self._execute(command))
                self._turn(time.monotonic())
                self._screen.show(self.view())
        finally:
            for child in self._all_children():
                child.kill()  # whatever failed here, no node is left behind
            self._command_socket.close()
            self._status_poller.close()
        return self._exit_code

    def request_stop(self) -> None:
        """Stop all nodes; a second request kills them. Signal handlers may call this."""
        self._stop_requests += 1

    def view(self) -> View:
        """The present state of the cluster."""
        nodes = tuple(self._node_view(node) for node in self._config.nodes)
        return View(self._config.cluster, self._leadership, nodes, tuple(self._events))

    def _all_children(self) -> list[Child]:
        return [*self.children.values(), *self._leaving.values()]

    def _turn(self, now: float) -> None:
        while self._stops < self._stop_requests:
            self._stop(now)
        for child in self._all_children():
            self._log_event(child.turn(now))
        self._status_poller.turn()
        self._notice_leader()
        self._notice_reasons()
        if not self._stops:
            self._notice_members(now)
        if not self._has_started and not self._stops:
            self._check_start(now)
        if now >= self._log_check_due_at:
            self._log_check_due_at = now + LOG_CHECK_S
            for name in (*self.children, "launcher"):
                log = log_of(self._config.data_directory, name)
                bound_log(log, self._config.logging.file_bytes_max)

    def _stop(self, now: float) -> None:
        self._stops += 1
        self._log_event("stopping" if self._stops == 1 else "killing what still runs")
        for child in self._all_children():
            if self._stops > 1:
                child.kill()
            elif child.state is not ChildState.REFUSED:  # which the last picture must show
                child.stop(now)

    def _execute(self, command: SupervisorCommand) -> Report:
        if command.verb == "down":
            self.request_stop()
        elif command.verb != "report":
            child = self.children.get(command.node)
            if child is None or command.verb not in ACTIONS:
                return {"refusal": f"no {command.node} runs here that could {command.verb}"}
            if self._stops:
                return {"refusal": "the cluster is stopping"}
            if not child.can(command.verb):
                return {"refusal": f"{child.name} is {child.state.value}"}
            self._log_event(ACTIONS[command.verb](child, time.monotonic()))
        return {"refusal": "", "nodes": {node.name: self._report(node) for node in self._local()}}

    def _notice_members(self, now: float) -> None:
        """Follow the members of the cluster: nodes are added to it, move, and are removed.

        A node that lags behind may still have members from before.
        """
        answers = [answer for node in self._config.nodes if (answer := self._answer(node))]
        applied_index, members = latest_members(answers)
        if applied_index < self._members_at:
            return
        self._members_at = applied_index
        self._learners = {member.node for member in members if member.kind != "voter"}
        known = self._known_members.merge(members, self._config.nodes)
        if known != self._known_members:
            write_members_file(self._config.data_directory, known)  # the nodes' processes read it
            self._known_members = known
            before = self._config
            self._config = before.with_nodes(known.nodes(before.nodes))
            self._status_poller.find(_endpoints(self._config))
            self._follow_members(set(before.nodes), now)

    def _follow_members(self, before: set[NodeAddress], now: float) -> None:
        """Let the nodes run here that belong here, each at its address."""
        here = {node.name: node for node in self._config.nodes if is_local(node.host)}
        names_before = {node.name for node in before}
        for name in names_before & self.children.keys() - here.keys():
            self._log_event(f"{name} does not belong to the cluster here any more")
            self._leaving[name] = self.children.pop(name)
            self._log_event(self._leaving[name].stop(now))
        for name, node in here.items():
            if node in before:
                continue
            child = self.children.setdefault(name, self._leaving.pop(name, self._child(name)))
            has_moved = name in names_before
            self._log_event(child.restart(now) if has_moved else child.start(now))

    def _report(self, node: NodeAddress) -> Report:
        child, answer = self.children[node.name], self._answer(node)
        return {
            "state": child.state.value,
            "pid": child.pid,
            "reason": child.reason,
            "answers": answer is not None,
            "waits": reason_of(answer.status) if answer else "",
        }

    def _local(self) -> list[NodeAddress]:
        return [node for node in self._config.nodes if node.name in self.children]

    def _node_view(self, node: NodeAddress) -> NodeView:
        child, answer = self.children.get(node.name), self._answer(node)
        if child:
            return NodeView(node, child.state, child.pid, answer)
        return NodeView(node, None, answer.status.pid if answer else None, answer)

    def _answer(self, node: NodeAddress) -> Answer | None:
        """The node's answer, unless it is from another cluster or from an earlier process."""
        answer, child = self._status_poller.answer(node.name), self.children.get(node.name)
        cluster, cluster_id = self._config.cluster, self._cluster_id
        if answer is None or not is_from(answer.status, cluster, cluster_id, node):
            return None
        return answer if child is None or child.pid == answer.status.pid else None

    def _statuses(self) -> list[Status]:
        return [answer.status for node in self._config.nodes if (answer := self._answer(node))]

    def _notice_leader(self) -> None:
        """Log a change of the leader; of several elections between two turns, only the last."""
        before, (leader, term) = self._leadership, leadership(self._statuses())
        self._leadership = Leadership(leader, max(term, before.term))
        if self._leadership == before or self._stops:
            return
        if leader:
            self._log_event(f"{leader} became leader of term {term}")
        elif before.leader:
            self._log_event(f"nobody leads, {before.leader} did")
        else:
            self._log_event(f"term {term} begins, nobody leads yet")

    def _notice_reasons(self) -> None:
        """Log once why nodes do not take part; mostly several have the same reason."""
        reasons = {reason_of(status) for status in self._statuses() if status.reason}
        for reason in sorted(reasons - self._reasons):
            self._log_event(reason)
        self._reasons = reasons

    def _check_start(self, now: float) -> None:
        """Notice that the cluster serves, or give up if it cannot or takes too long."""
        if self._is_serving() and self._has_news_of_all(now):
            self._has_started = True
            self._log_event(f"{self._config.cluster} is up")
            if self._goal:
                self._goal.report("")
        elif reason := self._why_impossible():
            self._give_up(REFUSED_CODE, reason)
        elif now >= self._goal_due_at:
            states = ", ".join(
                f"{child.name} {child.state.value}" + f" ({child.reason})" * bool(child.reason)
                for child in self.children.values()
            )
            why = "; ".join(sorted(self._reasons)) or states
            self._give_up(1, f"no write was taken in time: {why}")

    def _has_news_of_all(self, now: float) -> bool:
        """Whether each node has answered or ended: `up --detach` reports all nodes that failed.

        It does not wait long for the last nodes, since the cluster serves without them.
        """
        starting = [
            name
            for name, child in self.children.items()
            if child.state in RUNS and not self._status_poller.answer(name)
        ]
        self._serves_since = min(self._serves_since, now)
        return not starting or now - self._serves_since >= SLOW_NODE_S

    def _is_serving(self) -> bool:
        """Whether the cluster takes writes.

        If this machine has less than a majority of the nodes, it is enough that they run.
        """
        if len(self.children) < self._majority():
            return all(map(self._has_settled, self._local()))
        leader, term = self._leadership
        if leader is None:
            return False
        leader_id = self._config.node(leader).node_id
        followers = sum(
            (status.leader, status.term) == (leader_id, term) for status in self._statuses()
        )
        return followers >= self._majority() and self._status_poller.has_majority(leader)

    def _has_settled(self, node: NodeAddress) -> bool:
        """Whether the node takes part, or says why it does not."""
        answer = self._answer(node)
        return answer is not None and (
            answer.status.role != MemberStage.WAITING or bool(answer.status.reason)
        )

    def _why_impossible(self) -> str:
        """Why this cluster will never serve; empty if it may."""
        refused = [child for child in self.children.values() if child.state is ChildState.REFUSED]
        able = len(self._config.nodes) - len(refused)
        may_lead = able >= self._majority() or self._known_members.updated  # these may be learners
        is_enough = may_lead and len(refused) < len(self.children)
        if not refused or (is_enough and not self._cannot_be_founded()):
            return ""
        return "; ".join(f"{child.name} refused to start: {child.reason}" for child in refused)

    def _cannot_be_founded(self) -> bool:
        """Whether this is a new cluster, which needs all nodes, and some refused to start.

        It is a new one if all other nodes wait; in an existing cluster some would take part.
        """
        answers = [
            self._answer(node)
            for node in self._local()
            if self.children[node.name].state is not ChildState.REFUSED
        ]
        return all(
            answer and answer.status.role == MemberStage.WAITING and answer.status.reason
            for answer in answers
        )

    def _give_up(self, exit_code: int, reason: str) -> None:
        self._exit_code = exit_code
        self._log_event(f"giving up: {reason}")
        if self._goal:
            self._goal.report(reason)
        self.request_stop()

    def _majority(self) -> int:
        return sum(node.node_id not in self._learners for node in self._config.nodes) // 2 + 1

    def _log_event(self, event: str) -> None:
        if event:
            self._events.append(f"{datetime.now(UTC):%H:%M:%S} {event}")
            self._screen.add_event(event)


def _endpoints(config: Config) -> dict[str, str]:
    return {node.name: node.client for node in config.nodes}


def is_local(host: str) -> bool:
    """Whether the host is an address of this machine."""
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True
