"""An operator who removes nodes from a simulated cluster, and adds them again with empty disks."""

from collections.abc import Callable

from ..kv.commands.command import Value
from ..kv.commands.members import RemoveMember, SetLearner, SetMember
from ..kv.state.machine import INITIAL_FEATURE_LEVEL
from ..messages.hello import MemberStage, server_of
from .nodes.clerks import SimulatedClerks
from .nodes.node import endpoints
from .nodes.nodes import Nodes
from .transcript import TICK

TURN_TICKS = 40


LEARNERS = 0.3
"""The chance that a node is added as a learner, and promoted later."""


class Operator:
    """Looks again and again at what the cluster is, and asks for what it should be."""

    def __init__(self, nodes: Nodes, clerks: SimulatedClerks) -> None:
        self._nodes = nodes
        self._clerks = clerks
        nodes.timeline.after(TURN_TICKS * TICK, self._turn)

    def remove(self, number: int) -> None:
        """Begin to remove a node, if the others can go on without it."""
        if self._nodes.waiting.may_lose(number):
            self._nodes.waiting.leaving.add(number)
            self._nodes.timeline.note(number, "shall be removed")

    def replace_and_wipe(self, wait: Callable[[str, Callable[[], object]], None]) -> None:
        """Remove a node and add it anew, and wipe one, unless that has happened in this world."""
        nodes = self._nodes
        for fact, strike in (("nodes removed", self.remove), ("nodes wiped", self.wipe)):
            if len(nodes.disks) > 1 and not nodes.stats[fact]:
                self._clerks.begin_anew()
                strike(nodes.pick().number)
                wait("return of a node", lambda: not any(map(nodes.waiting.is_absent, nodes.disks)))

    def wipe(self, number: int) -> None:
        """A node crashes and loses its data; at most a minority may have lost theirs."""
        if self._nodes.waiting.may_lose(number):
            self._nodes.servers[number].crash()
            self._nodes.waiting.lose_disk(number)
            self._nodes.stats["nodes wiped"] += 1

    def stop(self) -> None:
        """Remove no more: all nodes shall belong to the cluster."""
        self._nodes.waiting.leaving.clear()

    def _turn(self, _: object) -> None:
        """Requests may be lost, and may come late: so each turn begins with what there is."""
        nodes, leaving = self._nodes, self._nodes.waiting.leaving
        members, removed = nodes.calls.model.contents.members, nodes.invariants.membership.removed
        for number, disk in nodes.disks.items():
            is_wanted = members.get(number, number) is not None
            is_waiting = disk.member_state.stage is MemberStage.WAITING
            if not is_waiting and server_of(number, disk.member_state) in removed:
                self._take_data(number)
            elif is_wanted and number in leaving:
                self._clerks.pick().call(RemoveMember(number))
            elif not (is_wanted or number in leaving):
                is_learner = nodes.timeline.random.random() < LEARNERS
                self._clerks.pick().call(
                    (SetLearner if is_learner else SetMember)(*place_of(number))
                )
            elif (address := members.get(number)) and not address.votes:
                self._clerks.pick().call(SetMember(*place_of(number)))
        nodes.timeline.after(TURN_TICKS * TICK, self._turn)

    def _take_data(self, number: int) -> None:
        """A removed node can only come back as a new one, and with the latest program."""
        if number in self._nodes.servers:
            self._nodes.servers[number].crash()
        self._nodes.waiting.lose_disk(number)
        self._nodes.invariants.levels[number] = INITIAL_FEATURE_LEVEL + 1
        self._nodes.waiting.leaving.discard(number)
        self._nodes.stats["nodes removed"] += 1


def place_of(number: int) -> tuple[int, Value, Value, Value]:
    """What SetMember says of a node."""
    client = endpoints(range(number, number + 1))[number].encode()
    return number, Value(b"node%d" % number), Value(client), Value(b"peer")
