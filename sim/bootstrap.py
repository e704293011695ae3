"""How the nodes of a world found their cluster, and what happens if they lose their disks.

Every world begins with empty directories. A node that does not take part runs the same brain as a
real one (raftstore/bootstrap.py); the shell around it follows actors/bootstrap.py.
"""

from collections.abc import Callable, Mapping
from random import Random
from typing import cast

from ..messages.envelope import pack_hello, unpack_envelope, unpack_hello
from ..messages.hello import INCARNATION_MAX, MemberStage, MemberState, PeerHello, server_of
from ..messages.peer import HardState, Membership, Message, Snapshot
from ..raftstore.bootstrap import Bootstrap
from .invariants.nodes import NodeInvariants
from .network import Network
from .nodes.node import SimulatedNode
from .nodes.process import Process
from .nodes.writers import NodeDisk, write_units
from .swarm import units_until
from .timeline import Timeline
from .transcript import TICK

ASK_TICKS = 10
"""The time between two rounds of questions to all other nodes."""

BLANK = Snapshot(0, 0, Membership())


class WaitingNode(Process):
    """One life of a node that does not take part, or does not yet."""

    def __init__(
        self, nodes: "WaitingNodes", number: int, disk: NodeDisk, on_end: Callable[[int], None]
    ) -> None:
        super().__init__(nodes.timeline, number, self._end)
        self._nodes = nodes
        self._disk = disk
        self._on_end = on_end
        self._is_writing = False
        self.brain = nodes.brain_of(number)
        self.after(0, self._ask)

    def __str__(self) -> str:
        return f"S{self.number} does not take part: {self.brain.state}"

    def receive(self, hello: PeerHello) -> None:
        """Another node's question or answer has arrived."""
        self.after(self.timeline.swarm.turn_units, self._on_hello, hello)

    def _ask(self, _: object) -> None:
        self._nodes.send(self, self.brain.requests())
        self._keep()
        self.after(ASK_TICKS * TICK, self._ask)

    def _on_hello(self, hello: PeerHello) -> None:
        self.timeline.note(self.number, "<-", hello)
        self._nodes.send(self, self.brain.on_hello(hello))
        self._keep()

    def _keep(self) -> None:
        if self.brain.decision and not self._is_writing:
            self._is_writing = True
            self.after(write_units(self, self._disk), self._kept)

    def _kept(self, _: object) -> None:
        if self.crashes_now():
            return
        member_state = self.brain.decision
        assert member_state is not None
        self._is_writing = False
        self._disk.member_state = member_state
        self.brain.on_saved(member_state)
        self.timeline.note(self.number, "is now", member_state)
        self.timeline.stats[f"nodes that became {member_state.stage}"] += 1
        if member_state.stage is not MemberStage.WAITING:
            self.is_alive = False  # another process continues, and takes part
            self._on_end(self.number)

    def _end(self) -> None:
        """The write in progress is durable, or it is not."""
        if self.brain.decision and self._is_writing and self.timeline.random.random() < 0.5:
            self._disk.member_state = self.brain.decision
        self.timeline.stats["crashes of waiting nodes"] += 1
        self._on_end(self.number)


class WaitingNodes:
    """All nodes that do not take part, and the numbers of those that lost their disks."""

    def __init__(
        self,
        timeline: Timeline,
        network: Network,
        disks: dict[int, NodeDisk],
        start: Callable[[object], None],
        strike_ticks: int,
        invariants: NodeInvariants,
    ) -> None:
        """`start` starts the process of a node again; with 0 strike_ticks there are no faults."""
        self.timeline = timeline
        self.alive: dict[int, WaitingNode] = {}
        self._network = network
        self._disks = disks
        self._start = start
        self._invariants = invariants
        self._lost: set[int] = set()
        self.leaving: set[int] = set()  # an operator removes them
        self.servers: Mapping[int, SimulatedNode] = {}  # the nodes that take part
        self._is_calm = False
        if strike_ticks:
            timeline.after(units_until(timeline.random, strike_ticks), self._strike, strike_ticks)

    def takes_part(self, number: int) -> bool:
        """Whether this node may start Raft; if not, it starts to ask the others."""
        disk = self._disks[number]
        known = {each.member_state.initial_members for each in self._disks.values()} - {()}
        assert len(known) <= 1, f"founding: nodes know different births: {sorted(known)}"
        if disk.member_state.stage is MemberStage.INITIAL:
            self._lost.discard(number)
            _begin_log(disk)
        if disk.member_state.stage is not MemberStage.WAITING:
            return True
        if number not in self.alive:
            self.alive[number] = WaitingNode(self, number, disk, self._on_end)
        return False

    def brain_of(self, number: int) -> Bootstrap:
        """The brain that asks and answers other nodes, also in a node that takes part."""
        others = set(self._disks) - {number}
        random = Random(self.timeline.random.getrandbits(32))
        return Bootstrap(number, others, 0, self._disks[number].member_state, random)

    def send(self, node: Process, hellos: list[PeerHello]) -> None:
        """Send them as Raft's messages are sent; a crash may come before each."""
        for hello in hellos:
            if node.crashes_now():
                return
            assert unpack_hello(unpack_envelope(pack_hello("simulated", hello))) == hello
            self.timeline.stats["hellos"] += 1
            self._network.send([cast("Message", hello)])

    def is_member(self, number: int) -> bool:
        """Whether the present life of a node is a voter, by a change that is over."""
        member_state, membership = self._disks[number].member_state, self._invariants.membership
        voters = membership.voters or [node for node, _ in member_state.initial_members]
        is_settled = member_state.stage is not MemberStage.WAITING and not membership.outgoing
        return is_settled and server_of(number, member_state) in voters

    def ask_to_join(self, server: Process) -> None:
        """A node that has lost its disk tells all others."""
        self.send(server, self.brain_of(server.number).requests())

    def receive(self, hello: PeerHello, server: SimulatedNode | None) -> None:
        """Deliver it to a node that takes part, or to one that does not; else it is lost."""
        if server is not None:
            server.after(0, lambda _: self._answer(hello, server))
        elif hello.target in self.alive:
            self.alive[hello.target].receive(hello)

    def may_lose(self, number: int) -> bool:
        """Whether the nodes without their data would still be a minority."""
        absent = set(filter(self.is_absent, self._disks))
        return 2 * len(absent | {number}) < len(self._disks)

    def is_absent(self, number: int) -> bool:
        """Whether the cluster must do without this node: it is being removed, or has no data."""
        invariants, member_state = self._invariants, self._disks[number].member_state
        is_unwanted = invariants.calls.model.contents.members.get(number, number) is None
        in_logs = [each.raft.membership for each in self.servers.values()]
        memberships = [invariants.membership, *in_logs]  # a change counts before it is committed
        is_removed = any(server_of(number, member_state) in each.removed for each in memberships)
        is_lost = number in self._lost and not self.is_member(number)
        is_lost = is_lost or self._disks[number].is_forgetful
        return number in self.leaving or is_unwanted or is_removed or is_lost

    def lose_disk(self, number: int) -> None:
        """Give an empty directory to a node that is down."""
        assert number not in self.alive
        self._lost.add(number)
        self._disks[number] = NodeDisk(new_member_state(self.timeline.random))
        self.timeline.stats["disks lost"] += 1
        self.timeline.note(number, "has lost its disk")

    def set_aside(self, number: int) -> None:
        """Give an empty directory to a node whose data is older than it was; it joins as new."""
        initial_members = self._disks[number].member_state.initial_members
        self.lose_disk(number)
        disk = self._disks[number]
        disk.member_state = disk.member_state._replace(
            stage=MemberStage.NEW, initial_members=initial_members
        )

    def heal(self) -> None:
        """End all faults."""
        self._is_calm = True
        for node in list(self.alive.values()):
            node.fuse = 0
            node.resume()

    def is_settled(self) -> bool:
        """Whether every node knows if it was there when the cluster began."""
        stages = {number: disk.member_state.stage for number, disk in self._disks.items()}
        new = {number for number, stage in stages.items() if stage is MemberStage.NEW}
        assert new <= self._lost, f"founding: {new - self._lost} have their disks, and may not vote"
        return MemberStage.WAITING not in stages.values()

    def _answer(self, hello: PeerHello, server: SimulatedNode) -> None:
        brain = self.brain_of(hello.target)
        self.send(server, brain.on_hello(hello))
        if (joining := brain.take_join_request()) and server.is_alive:
            server.on_join_request(joining)

    def _on_end(self, number: int) -> None:
        del self.alive[number]
        is_decided = self._disks[number].member_state.stage is not MemberStage.WAITING
        units = 1 if is_decided else units_until(self.timeline.random, 10)
        self.timeline.after(units, self._start, number)

    def _strike(self, mean: object) -> None:
        """Crash or pause one of them, or empty its disk, at any step of the founding."""
        assert isinstance(mean, int)
        random = self.timeline.random
        if self._is_calm:
            return
        if self.alive:
            victim = random.choice(list(self.alive.values()))
            kind = random.choice(("crash", "fuse", "pause", "lose"))
            if kind == "pause":
                victim.pause()
                units = units_until(random, 10)
                self.timeline.after(units, lambda _: victim.resume())
            elif kind == "fuse":
                victim.fuse = random.randint(1, 12)
            else:
                victim.crash()
                if kind == "lose" and self.may_lose(victim.number):
                    self.lose_disk(victim.number)
        self.timeline.after(units_until(random, mean), self._strike, mean)


def new_member_state(random: Random) -> MemberState:
    """The first stage of a new directory, with a random birth number."""
    return MemberState(random.randint(1, INCARNATION_MAX), MemberStage.WAITING, ())


def _begin_log(disk: NodeDisk) -> None:
    """As actors/node.py does: a founder's log begins with all founders as its voters."""
    if disk.log.base == BLANK and disk.log.hard_state == HardState(0, 0, 0):
        founders = Membership(tuple(node for node, _ in disk.member_state.initial_members))
        disk.log.reset(0, disk.log.hard_state, Snapshot(0, 0, founders))
