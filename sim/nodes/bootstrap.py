"""Simulates the bootstrap of a cluster, and tracks which nodes have lost their data.

Every simulation starts with empty disks. Each node runs the production startup handshake
(`Bootstrap`) until it knows whether it is an initial member of the cluster or joins later.
"""

from collections.abc import Callable, Mapping
from random import Random
from typing import cast

from ...kv.commands.members import RemoveMember
from ...messages.envelope import pack_hello, unpack_envelope, unpack_hello
from ...messages.hello import INCARNATION_MAX, MemberStage, MemberState, PeerHello, server_of
from ...messages.peer import Message
from ...raftstore.bootstrap import Bootstrap
from ..swarm import units_until
from ..transcript import TICK
from .disk import NodeDisk
from .node import CLUSTER, Environment, SimulatedNode
from .process import Process
from .writers import write_units

HELLO_TICKS = 10
"""The interval at which a node resends its handshake requests to the other nodes."""


class BootstrappingNode(Process):
    """A node's process from startup until it has finished bootstrapping and starts Raft."""

    def __init__(
        self, roster: Roster, number: int, disk: NodeDisk, on_exit: Callable[[int], None]
    ) -> None:
        super().__init__(roster.timeline, number, self._end)
        self._roster = roster
        self._disk = disk
        self._on_exit = on_exit
        self._is_saving = False
        self._core = roster.new_core(number)
        self.after(0, self._send_requests)

    def __str__(self) -> str:
        return f"S{self.number} is bootstrapping: {self._core.state}"

    def receive(self, hello: PeerHello) -> None:
        """Deliver a startup handshake message from another node."""
        self.after(self.timeline.swarm.turn_units, self._on_hello, hello)

    def _send_requests(self, _: object) -> None:
        if self._roster.has_cluster():
            self._core.revoke()
        else:  # the operator repeats `kvorum bootstrap` until it succeeds
            self._core.permit()
        self._roster.send(self, self._core.requests())
        self._save_decision()
        self.after(HELLO_TICKS * TICK, self._send_requests)

    def _on_hello(self, hello: PeerHello) -> None:
        self.timeline.note(self.number, "<-", hello)
        self._roster.send(self, self._core.on_hello(hello))
        self._save_decision()

    def _save_decision(self) -> None:
        if self._core.decision and not self._is_saving:
            self._is_saving = True
            self.after(write_units(self, self._disk), self._on_saved)

    def _on_saved(self, _: object) -> None:
        if self.crashes_now():
            return
        member_state = self._core.decision
        assert member_state is not None
        self._is_saving = False
        self._disk.save_member_state(member_state)
        self._core.on_saved(member_state)
        self.timeline.note(self.number, "is now", member_state)
        self.timeline.stats[f"bootstrap decisions: {member_state.stage}"] += 1
        if member_state.stage is not MemberStage.WAITING:
            self.is_alive = False  # a SimulatedNode takes over
            self._on_exit(self.number)

    def _end(self) -> None:
        """Handle a crash during bootstrap. A disk write in progress may complete or be lost."""
        if self._core.decision and self._is_saving and self.timeline.random.random() < 0.5:
            self._disk.save_member_state(self._core.decision)
        self.timeline.stats["crashes during bootstrap"] += 1
        self._on_exit(self.number)


class Roster:
    """Tracks the simulated nodes' disks and startup handshakes, and which nodes count as voters.

    A node that lost its disk counts as *absent* until it is a voter in the system region again.

    Args:
        env: The simulation.
        servers: A live view of the nodes that run Raft.
        start: Restarts the node with the given number.
    """

    def __init__(
        self, env: Environment, servers: Mapping[int, SimulatedNode], start: Callable[[int], None]
    ) -> None:
        self.timeline = timeline = env.timeline
        self.bootstrapping: dict[int, BootstrappingNode] = {}
        self._env = env
        self._servers = servers
        self._start = start
        self.disks = {number: self._new_disk() for number in range(1, timeline.swarm.voters + 1)}
        self._lost: set[int] = set()  # nodes that have ever lost their disk
        self._leaving: set[int] = set()  # nodes that the operator is removing
        self._ever_leaving: set[int] = set()
        self._is_healed = False
        if mean_ticks := env.plan.bootstrap_fault_ticks:
            timeline.after(units_until(timeline.random, mean_ticks), self._inject_fault, mean_ticks)

    def prepare_start(self, number: int) -> bool:
        """Return whether a starting node can run Raft right away.

        A node with an empty disk must first form or join a cluster. In that case, this method
        starts the handshake with the other nodes and returns False.
        """
        disk = self.disks[number]
        views = {each.member_state.initial_members for each in self.disks.values()} - {()}
        assert len(views) <= 1, f"bootstrap: nodes disagree on the initial members: {sorted(views)}"
        if disk.member_state.stage is MemberStage.INITIAL:
            self._lost.discard(number)
            disk.bootstrap()
        if disk.member_state.stage is not MemberStage.WAITING:
            return True
        if number not in self.bootstrapping:
            self.bootstrapping[number] = BootstrappingNode(self, number, disk, self._on_exit)
        return False

    def new_core(self, number: int) -> Bootstrap:
        """Create a node's state machine for the startup handshake that forms the cluster."""
        others = set(self.disks) - {number}
        random = Random(self.timeline.random.getrandbits(32))
        return Bootstrap(number, others, 0, self.disks[number].member_state, random)

    def send(self, node: Process, hellos: list[PeerHello]) -> None:
        """Send startup handshake messages to other nodes. The node may crash before each one."""
        for hello in hellos:
            if node.crashes_now():
                return
            assert unpack_hello(unpack_envelope(pack_hello(CLUSTER, hello))) == hello
            self.timeline.stats["hellos"] += 1
            self._env.network.send([cast("Message", hello)])

    def request_join(self, node: SimulatedNode) -> None:
        """Send a request to join the cluster from `node` to all other nodes."""
        self.send(node, self.new_core(node.number).requests())

    def receive(self, hello: PeerHello, node: SimulatedNode | None) -> None:
        """Deliver a startup handshake message to its target node.

        `node` is the target if the target is already running Raft, and None otherwise.
        """
        if node is not None:
            node.after(0, lambda _: self._respond(hello, node))
        elif hello.target in self.bootstrapping:
            self.bootstrapping[hello.target].receive(hello)

    def has_cluster(self) -> bool:
        """Return whether any node's disk belongs to a cluster."""
        return any(disk.member_state.initial_members for disk in self.disks.values())

    def is_voter(self, number: int) -> bool:
        """Return whether node `number` is a voter in the system region.

        A wiped node does not count until it has rejoined. During joint consensus, no node counts.
        """
        member_state = self.disks[number].member_state
        if member_state.stage is MemberStage.WAITING:
            return False
        server = server_of(number, member_state)
        initial = [node for node, _ in member_state.initial_members]
        membership = self._env.invariants.membership
        return server in (membership.voters or initial) and not membership.outgoing

    def is_absent(self, number: int) -> bool:
        """Return whether a node is being removed, or has lost data and not yet rejoined."""
        disk, invariants = self.disks[number], self._env.invariants
        desired = invariants.members
        is_undesired = number in self._leaving or desired.get(number, number) is None
        # A membership change takes effect when it is appended, not when it is committed.
        latest = [node.raft().membership for node in self._servers.values()]
        memberships = [invariants.membership, *latest]
        server = server_of(number, disk.member_state)
        is_removed = any(server in membership.removed for membership in memberships)
        has_lost_data = disk.is_stale or (number in self._lost and not self.is_voter(number))
        return is_undesired or is_removed or has_lost_data

    def is_complete(self) -> bool:
        """Return whether every node is a member with its data intact, and none is being removed."""
        return not any(map(self.is_absent, self.disks))

    def may_lose(self, number: int) -> bool:
        """Return whether this node's disk can be wiped while a majority still keeps its data."""
        return 2 * len(set(self.intact()) - {number}) > len(self.disks)

    def intact(self) -> list[int]:
        """Return the nodes that are not absent, and that no pending request would remove."""
        # A delayed request can remove a node again after the node has rejoined.
        commands = self._env.invariants.pending_commands()
        doomed = {command.node for command in commands if type(command) is RemoveMember}
        return [each for each in self.disks if not (each in doomed or self.is_absent(each))]

    def is_leaving(self, number: int) -> bool:
        """Return whether the operator is removing a node."""
        return number in self._leaving

    def set_leaving(self, number: int, *, is_leaving: bool) -> None:
        """Record whether the operator is removing a node."""
        self._leaving = self._leaving | {number} if is_leaving else self._leaving - {number}
        self._ever_leaving |= self._leaving

    def was_ever_leaving(self, number: int) -> bool:
        """Return whether the operator has ever started to remove a node."""
        return number in self._ever_leaving

    def lose_disk(self, number: int) -> None:
        """Replace the disk of a stopped node with an empty one."""
        assert number not in self.bootstrapping
        self._lost.add(number)
        self.disks[number] = self._new_disk()
        self.timeline.stats["disks lost"] += 1
        self.timeline.note(number, "has lost its disk")

    def reset_disk(self, number: int) -> None:
        """Wipe the disk of a node that was restored from an old backup.

        The node then rejoins the cluster as a new member, and skips the startup handshake.
        """
        initial_members = self.disks[number].member_state.initial_members
        self.lose_disk(number)
        disk = self.disks[number]
        incarnation = disk.member_state.incarnation
        disk.save_member_state(MemberState(incarnation, MemberStage.NEW, initial_members))

    def heal(self) -> None:
        """Stop injecting faults into bootstrapping nodes, and cancel their scheduled faults."""
        self._is_healed = True
        for node in list(self.bootstrapping.values()):
            node.heal()

    def is_bootstrapped(self) -> bool:
        """Return whether every node has finished the startup handshake that forms the cluster.

        Also asserts that only nodes that lost their disk decided to join as new members.
        """
        stages = {number: disk.member_state.stage for number, disk in self.disks.items()}
        new = {number for number, stage in stages.items() if stage is MemberStage.NEW}
        assert new <= self._lost, (
            f"bootstrap: {new - self._lost} kept their disks but joined as new"
        )
        return MemberStage.WAITING not in stages.values()

    def _new_disk(self) -> NodeDisk:
        incarnation = self.timeline.random.randint(1, INCARNATION_MAX)
        return NodeDisk(MemberState(incarnation, MemberStage.WAITING, ()))

    def _respond(self, hello: PeerHello, node: SimulatedNode) -> None:
        core = self.new_core(hello.target)
        self.send(node, core.on_hello(hello))
        if (joining := core.take_join_request()) and node.is_alive:
            node.on_join_request(joining)

    def _on_exit(self, number: int) -> None:
        del self.bootstrapping[number]
        is_decided = self.disks[number].member_state.stage is not MemberStage.WAITING
        units = 1 if is_decided else units_until(self.timeline.random, 10)
        self.timeline.after(units, self._start, number)

    def _inject_fault(self, mean_ticks: int) -> None:
        """Crash, pause or wipe a bootstrapping node."""
        random = self.timeline.random
        if self._is_healed:
            return
        if self.bootstrapping:
            victim = random.choice(list(self.bootstrapping.values()))
            kind = random.choice(("crash", "crash_later", "pause", "wipe"))
            if kind == "pause":
                victim.pause()
                self.timeline.after(units_until(random, 10), lambda _: victim.resume())
            elif kind == "crash_later":
                victim.crash_after(random.randint(1, 12))
            else:
                victim.crash()
                if kind == "wipe" and self.may_lose(victim.number):
                    self.lose_disk(victim.number)
        self.timeline.after(units_until(random, mean_ticks), self._inject_fault, mean_ticks)
