"""Verbs that show and change the members of a running cluster, and its leader."""

import argparse
import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ...client.arguments import operator_of
from ...client.clerk import Clerk
from ...client.errors import Unavailable
from ...cluster import safety as risks
from ...cluster.control import Report
from ...cluster.data_directory import changing_members, has_running_node, has_supervisor
from ...cluster.members import MembersPoller, PresentMembers
from ...cluster.supervisor import is_local
from ...cluster.testing import is_free
from ...config import DAMAGED, LAG_MAX, ConfigError, NodeAddress, is_loopback, parse_node
from .catch_up import CatchingUp
from .selection import (
    CommandFailed,
    SelectedCluster,
    ask_supervisor,
    reports_about,
    reports_by_node,
    select,
    select_existing,
)

VOTERS_NEEDED = 2
"""A cluster of no more voters than this needs each of them."""

TRANSFER_S = 5.0
ACTION_S = 30.0
REMOVAL_S = 60.0


class MemberRow(NamedTuple):
    """A node of the cluster, or of its configuration."""

    name: str
    id: int
    role: str
    answers: bool
    behind: int | None  # how many entries of the log it has not applied; None: unknown
    client: str
    hint: str  # if cluster and configuration differ


def members(arguments: argparse.Namespace) -> int:
    """Show the members as Raft knows them, and where the configuration differs."""
    cluster = select(arguments)
    with MembersPoller(cluster) as poller:
        present = poller.first()
    if not present.listed:
        raise ConfigError("no node answers: `status` shows more")
    rows = [_row(present, node) for node in sorted(present.listed.keys() | present.nodes.keys())]
    rows = [row for row in rows if row.role != "removed"]
    if arguments.json:
        print(json.dumps({"members": [row._asdict() for row in rows]}))
        return 0
    for name, _, role, answers, behind, client, hint in rows:
        notes = [role]
        if not answers:
            notes.append("does not answer")
        if behind:
            notes.append(f"{behind:,} entries behind")
        print(f"{name:<12} {client:<21} {', '.join(notes + [hint] * bool(hint))}")
    return 0


def _row(present: PresentMembers, node: int) -> MemberRow:
    kind, address, hint = present.kind(node), present.nodes.get(node), ""
    name = address.name if address else str(node)
    if not kind:
        kind, hint = "no member", f"`kvorum add {name}` adds it"
    elif address is None:
        hint = f"not in the configuration: `kvorum remove {name}` removes it"
    role = "leader" if node == present.leader else kind
    client = address.client if address else present.listed[node].client
    return MemberRow(name, node, role, node in present.statuses, present.behind(node), client, hint)


class MemberChange:
    """What a command that changes the members knows, and how it asks for changes."""

    def __init__(self, cluster: SelectedCluster, poller: MembersPoller, *, force: bool) -> None:
        """ConfigError if no node answers."""
        self.cluster = cluster
        self.poller = poller
        self.present = poller.first()
        self._force = force
        if not self.present.listed:
            raise ConfigError("no node answers: `status` shows more")

    def check(self, risk: Callable[[PresentMembers], str]) -> None:
        """Refuse to go on, unless the operator wants it in spite of the risk."""
        if not self._force and (found := self.poller.lasting(risk)):
            raise ConfigError(found)

    def is_lost(self, number: int) -> bool:
        """Whether a node does not answer."""
        return bool(
            self.poller.lasting(lambda now: "" if number in now.statuses else "it does not answer")
        )

    def node(self, name: str) -> NodeAddress:
        """A node that is known by that name."""
        for node in self.present.nodes.values():
            if node.name == name:
                return node
        names = sorted(
            node.name
            for number, node in self.present.nodes.items()
            if self.present.kind(number) != "removed"
        )
        raise ConfigError(f"no node is called {name}: there are {', '.join(names)}")

    def clerk(self, without: int = 0) -> Clerk:
        """Asks the nodes that answer, but not the one that is to come or to go."""
        asked = self.present.statuses.keys() - {without}
        nodes = [self.present.nodes[node].client for node in asked]
        return Clerk(operator_of(self.cluster.config)._replace(endpoints=nodes))

    def belongs(self, node: NodeAddress, *, votes: bool) -> None:
        """Tell the cluster that this node is a member, and its address."""
        others = self.present.statuses.keys() - {node.node_id}
        with self.clerk(without=node.node_id if others else 0) as clerk:
            address = node.node_id, node.name, node.client, node.peer
            if votes:
                clerk.set_member(*address)
            else:
                clerk.set_learner(*address)

    def wait(self, node: NodeAddress, is_done: Callable[[PresentMembers], bool]) -> bool:
        """Wait until the node gets that far, showing its progress; returns whether it did."""
        is_supervised = is_local(node.host) and has_supervisor(self.cluster.data)
        is_known = self.present.nodes.get(node.node_id) == node
        if not is_supervised and not (is_known and node.node_id in self.present.statuses):
            hint = f"run it only there, with this and peer_port {node.peer_port} in its config"
            print(f"waiting for {node.name} at {node.client}: {hint}", file=sys.stderr)
        is_there = CatchingUp(self.cluster, self.poller, node).until(is_done)
        self.present = self.poller.turn()
        return is_there


Outcome = tuple[bool, str, NodeAddress | None]
"""Whether it is done, one sentence, and the node that the command was about."""


def add(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Let a node join as a learner; it votes as soon as it has caught up, if it shall."""
    node = _node_to_add(change, arguments.node)
    if arguments.learner:
        if change.present.kind(node.node_id) == "voter":
            raise ConfigError(f"{node.name} votes: `remove` it first")
        return _take_in(change, node)
    return _let_vote(change, node)


def promote(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Let a learner vote."""
    node = change.node(arguments.node)
    if change.present.kind(node.node_id) in {"", "removed"}:
        raise ConfigError(f"{node.name} is no member: `add` it")
    return _let_vote(change, node)


def remove(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Remove a node, if the others can go on without it."""
    return _remove(change, arguments.node)


def replace(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Put a node in the place of another one, with as many voters that answer as possible.

    A node that is lost is removed before the new one votes: else both would be needed for a while.
    """
    number, node = _number(change, arguments.node), _node_to_add(change, arguments.new)
    if number == node.node_id:
        raise ConfigError(f"{node.name} cannot take its own place: `rebuild` lets it begin anew")
    if change.present.kind(node.node_id) != "voter" and not (taken := _take_in(change, node))[0]:
        return taken
    is_lost = change.is_lost(number)
    if is_lost and not (removed := _remove(change, arguments.node))[0]:
        return removed
    if not (joined := _let_vote(change, node))[0]:
        return joined
    if not is_lost and not (removed := _remove(change, arguments.node))[0]:
        return removed
    return True, f"{node.name} is in the place of {arguments.node}", node


def rebuild(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Let a node begin with an empty directory, and take all data over from the others.

    The old directory is kept: the damage may be worth a look.
    """
    cluster, node = change.cluster, change.node(arguments.node)
    kind, data = change.present.kind(node.node_id), cluster.data / node.name
    aside = data.with_name(f"{node.name}{DAMAGED}")
    was_interrupted = aside.exists() and node.node_id in change.present.waiting
    _check_rebuild(change, node)
    if data.exists() and not was_interrupted:
        _set_aside(cluster, node.name, aside)
    elif not aside.exists():
        _stop(cluster, node.name)  # its process may have outlived its directory
    kept = f"; what it had is in {aside}" * aside.exists()
    if not has_supervisor(cluster.data):
        return False, f"start {node.name}, and it begins anew{kept}", node
    if not _has_done(cluster, "start", node.name, lambda now: bool(now["answers"])):
        return False, f"{node.name} does not start: see `logs {node.name}`", node
    change.poller.forget_answers()
    is_done, sentence, _ = _take_in(change, node) if kind == "learner" else _let_vote(change, node)
    return is_done, sentence + kept, node


def transfer(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Let another node lead."""
    node = change.node(arguments.node)
    if node.node_id not in change.present.voters:
        raise ConfigError(f"{node.name} does not vote, so it cannot lead")
    if change.is_lost(node.node_id):
        raise ConfigError(f"{node.name} does not answer, so it cannot lead")
    with change.clerk() as clerk:
        clerk.lead(node.node_id)
    for present in change.poller.until(TRANSFER_S):
        if present.leader == node.node_id:
            return True, f"{node.name} leads", node
    return False, f"{node.name} does not lead: it may lag", node


def move(change: MemberChange, arguments: argparse.Namespace) -> Outcome:
    """Give a node another address. On this machine it is restarted there with its data."""
    node = change.node(arguments.node)
    kind = change.present.kind(node.node_id)
    if kind in {"", "removed"}:
        raise ConfigError(f"{node.name} is no member: `add` it")
    there = _moved(node, arguments.address)
    _check_host(change.present, there)
    _check_ports(change.present, there, node)
    change.check(partial(risks.of_restart, number=node.node_id, name=node.name))
    change.belongs(there, votes=kind != "learner")

    def is_there(present: PresentMembers) -> bool:
        takes_part = bool(present.leader) and there.node_id in present.taking_part
        return present.nodes[there.node_id] == there and takes_part

    if change.wait(there, is_there):
        return True, f"{there.name} is at {there.client}", there
    return False, f"{there.name} is expected at {there.client}: start it there", there


def in_restart_order(cluster: SelectedCluster, names: list[str], *, force: bool) -> list[str]:
    """In which order to restart these nodes: the leader last, so that it changes only once.

    Refused if a restart would cost the majority only because other nodes are down.
    """
    with MembersPoller(cluster) as poller:
        present = poller.first()
        if len(present.voters) > VOTERS_NEEDED and not force:
            for number, node in present.nodes.items():
                risk = partial(risks.of_restart, number=number, name=node.name)
                if node.name in names and (found := poller.lasting(risk)):
                    raise ConfigError(found)
    leader = present.nodes[present.leader].name if present.leader else ""
    return sorted(names, key=lambda name: name == leader)


VERBS: dict[str, tuple[str, Callable[[MemberChange, argparse.Namespace], Outcome]]] = {
    "add": ("add a node to the running cluster", add),
    "promote": ("let a learner vote", promote),
    "remove": ("remove a node from the cluster", remove),
    "replace": ("put a new node in the place of another one", replace),
    "rebuild": ("let a node begin anew, with the data of the others", rebuild),
    "move": ("give a node another address", move),
    "transfer": ("let another node lead", transfer),
}
"""The verbs that change something, with their help."""


def add_options(parser: argparse.ArgumentParser, name: str) -> None:
    """The options of one of VERBS."""
    parser.add_argument("node", metavar="NODE")
    if name == "replace":
        parser.add_argument("new", metavar="NEW")
    if name == "move":
        about = "where clients shall find it; its port for nodes keeps its distance"
        parser.add_argument("address", metavar="HOST:PORT", help=about)
    if name == "add":
        about = "it has all data and does not vote, until `promote`"
        parser.add_argument("--learner", action="store_true", help=about)
    if name != "transfer":
        about = "also if the cluster could be without a majority for a while"
        parser.add_argument("--force", action="store_true", help=about)


def run(arguments: argparse.Namespace) -> int:
    """Run one of VERBS; returns 0 if it is done, 1 if not, or not yet."""
    cluster = select_existing(arguments)
    with changing_members(cluster.data), MembersPoller(cluster) as poller:
        change = MemberChange(cluster, poller, force=getattr(arguments, "force", False))
        try:
            is_done, sentence, node = VERBS[arguments.verb][1](change, arguments)
        except Unavailable:
            raise CommandFailed(
                "no leader answered in time, and even --force needs one: start a majority of the"
                " voters and run this again. If they are lost for good, `rescue` a node"
            ) from None
    say(sentence, node, is_done=is_done, as_json=arguments.json)
    return 0 if is_done else 1


def say(sentence: str, node: NodeAddress | None, *, is_done: bool, as_json: bool) -> None:
    """Tell a person, or a program, what a command has led to."""
    if not as_json:
        print(sentence)
        return
    address = {"name": node.name, "id": node.node_id} if node else {}
    address |= {"client": node.client, "peer": node.peer} if node else {}
    print(json.dumps({"done": is_done, "message": sentence, "node": address or None}), flush=True)


def _check_rebuild(change: MemberChange, node: NodeAddress) -> None:
    """Refuse unless the node's data is here, and the cluster can do without it."""
    kind = change.present.kind(node.node_id)
    if kind in {"", "removed"}:
        raise ConfigError(f"{node.name} is no member: `add` it")
    if not is_local(node.host):
        raise ConfigError(f"{node.name} has its data on {node.host}: rebuild it there")
    if kind == "voter" and len(change.present.voters) <= VOTERS_NEEDED:
        raise ConfigError(
            f"without the data of {node.name} the majority is lost for good: `add` nodes until"
            " three vote. If that data is damaged, `rescue` another node, or `restore` a backup"
        )
    change.check(partial(risks.of_rebuild, number=node.node_id, name=node.name))


def _set_aside(cluster: SelectedCluster, name: str, aside: Path) -> None:
    if aside.exists():
        raise ConfigError(f"{aside} is left of the last time: take that away first")
    _stop(cluster, name)
    (cluster.data / name).rename(aside)


def _stop(cluster: SelectedCluster, name: str) -> None:
    if has_supervisor(cluster.data):
        if not _has_done(cluster, "stop", name, lambda now: now["state"] == "stopped"):
            raise CommandFailed(f"{name} does not stop: see `logs {name}`")
    elif has_running_node(cluster.data, name):
        raise ConfigError(f"{name} runs without a supervisor: stop it first")


def _has_done(
    cluster: SelectedCluster, verb: str, name: str, is_done: Callable[[Report], bool]
) -> bool:
    """Send a command to the supervisor, and wait until it is done."""
    ask_supervisor(cluster, verb, name)
    return any(is_done(report) for report in reports_about(cluster, name, ACTION_S))


def _take_in(change: MemberChange, node: NodeAddress) -> Outcome:
    """Wait until the node is a learner that has caught up."""
    change.belongs(node, votes=False)

    def has_caught_up(present: PresentMembers) -> bool:
        status, behind = present.statuses.get(node.node_id), present.behind(node.node_id)
        is_led = bool(status and status.leader and status.applied_index)
        return is_led and behind is not None and behind <= LAG_MAX

    if change.wait(node, has_caught_up):
        return True, f"{node.name} has all data, and does not vote", node
    return _later(node)


def _let_vote(change: MemberChange, node: NodeAddress) -> Outcome:
    """Wait until the node votes."""
    number = node.node_id
    if change.present.kind(number) != "voter":
        change.check(partial(risks.of_another_voter, node=node))
        change.belongs(node, votes=True)

    def takes_part(present: PresentMembers) -> bool:
        """Whether the node really votes: after losing its disk it is still listed as a voter."""
        return bool(present.leader) and number in present.voters & present.taking_part

    is_in = change.wait(node, takes_part)
    if change.present.nodes.get(number, node).name != node.name:
        raise ConfigError(f"another command took the id of {node.name} meanwhile: add it again")
    if is_in:
        return True, f"{node.name} belongs to the cluster", node
    return _later(node)


def _later(node: NodeAddress) -> Outcome:
    sentence = f"{node.name} joins as soon as it runs and has caught up: see `members`"
    return False, sentence, node


def _remove(change: MemberChange, name: str) -> Outcome:
    number, present = _number(change, name), change.present
    node = present.nodes.get(number)
    if not present.voters - {number}:
        raise ConfigError(f"{name} is the last one that votes")
    change.check(partial(risks.of_removal, number=number, name=name))
    with change.clerk(without=number) as clerk:
        clerk.remove_member(number)
    for now in change.poller.until(REMOVAL_S):
        is_gone = now.kind(number) in {"", "removed"}
        if is_gone and not (node and node.name in reports_by_node(change.cluster)):
            change.present = now  # and the supervisor has noted it: its data may be taken away
            return True, f"{name} is removed", node
    return False, f"{name} is not removed yet: see `members`", node


def _number(change: MemberChange, name: str) -> int:
    """The id of a member; one that no configuration here names has only that."""
    is_name = any(node.name == name for node in change.present.nodes.values())
    if not is_name and name.isdecimal() and int(name) in change.present.listed:
        return int(name)
    return change.node(name).node_id


def _node_to_add(change: MemberChange, name: str) -> NodeAddress:
    """The node as it is known here, or a new one on this machine."""
    present, data = change.present, change.cluster.data
    node = next((node for node in present.nodes.values() if node.name == name), None)
    if node is None:
        node = _new_node(change, name)
        if any((data / name).glob("*")):
            raise ConfigError(f"{data / name} is not empty: take it away, or choose another name")
    _check_host(present, node)
    if present.kind(node.node_id) == "removed" and is_local(node.host) and (data / name).exists():
        raise ConfigError(
            f"{data / name} has what {name} knew before it was removed: take that away first"
        )
    return node


def _new_node(change: MemberChange, name: str) -> NodeAddress:
    """A node on this machine, with an id that was never used and the next free ports."""
    nodes = change.present.nodes
    here = [node for node in nodes.values() if is_local(node.host)]
    if not here:
        raise ConfigError(
            f"no node of the cluster runs on this machine: write {name} into the configuration with"
            " its host, or add it on the machine where it shall run"
        )
    host = here[0].host
    taken = {port for node in nodes.values() for port in (node.client_port, node.peer_port)}
    ports = []
    for used in ([node.client_port for node in here], [node.peer_port for node in here]):
        port = max(used) + 1
        while port in taken or not is_free(port, host):
            port += 1
        taken.add(port)
        ports.append(port)
    number = max(*nodes, *change.present.listed) + 1
    values = {"name": name, "id": number, "host": host}
    return parse_node("the new node", values | {"client_port": ports[0], "peer_port": ports[1]})


def _check_host(present: PresentMembers, node: NodeAddress) -> None:
    """Refuse to mix loopback addresses with those of other machines."""
    for number, other in present.nodes.items():
        if present.kind(number) in {"", "removed"}:
            continue
        pairs = [(other, node)] if number == node.node_id else [(other, node), (node, other)]
        for near, far in pairs:
            if is_loopback(near.host) and not is_local(far.host):
                raise ConfigError(
                    f"a node on {far.host} could not reach {near.name} at {near.client}: on several"
                    " machines, every node needs an address in the network; `move` gives it one"
                )


def _check_ports(present: PresentMembers, there: NodeAddress, before: NodeAddress) -> None:
    """Refuse a port that is taken: the node could not listen, but others would look for it."""
    ports = {there.client_port, there.peer_port}
    for number, other in present.nodes.items():
        is_other = present.kind(number) != "removed" and number != there.node_id
        taken = ports & {other.client_port, other.peer_port} if other.host == there.host else ()
        if is_other and taken:
            raise ConfigError(f"{other.name} has port {min(taken)} there: say another one")
    own = {before.client_port, before.peer_port} if before.host == there.host else set()
    for port in sorted(ports - own):
        if is_local(there.host) and not is_free(port, there.host):
            raise ConfigError(f"another program has port {port} there: say another one")


def _moved(node: NodeAddress, address: str) -> NodeAddress:
    """The node at another HOST:PORT for clients; the port for nodes keeps its distance."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal():
        raise ConfigError(f"{address} is no address: it must be HOST:PORT")
    client_port = int(port)
    ports = {
        "client_port": client_port,
        "peer_port": client_port + node.peer_port - node.client_port,
    }
    return parse_node(
        "the new address", {"name": node.name, "id": node.node_id, "host": host} | ports
    )
