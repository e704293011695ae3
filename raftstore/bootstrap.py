"""Decides whether a node with an empty directory founds a cluster, or joins one (K1).

Each directory has a random birth number; a cluster's "births" are those of its founders.
An empty directory may be new, or its node may have lost its votes and its log. So the node asks all
other configured nodes, in rounds, and counts only answers to the current round.
- All others wait too, with the same births as in the round before: the node is a founder. All these
  directories existed when the second round began, and each still waited after that. So no vote or
  write that still counts is older than any of them.
- Another node has decided, and its births include this directory: the node is a founder too.
- Another node has decided, and its births lack this directory: the node joins as a new member.
One round is not enough: a node that answered early may found, lose its disk, and wait again.

Nodes with the same configuration end up with the same births. A question names the births that its
sender would found with. A waiting node that has seen other births, or none, starts over before it
answers. So it drops every answer of a directory that was lost before those births existed.

A node cannot ask a member that it does not know: if all nodes that it knows are empty, they found a
second cluster (docs/operating.md, "Members").
"""

from collections.abc import Iterable

from ..messages.codec import MEMBERS_MAX
from ..messages.hello import InitialMembers, MemberStage, MemberState, PeerHello, server_of
from ..messages.peer import NOBODY
from ..raft.state.record import RandomSource

NUMBER_BITS = 62
"""A round's number has this many random bits, so no two rounds have the same one."""


class Bootstrap:
    """One node's side of the founding. It sends nothing while its decision is not durable."""

    def __init__(
        self,
        node: int,
        others: Iterable[int],
        nodes: int,
        member_state: MemberState,
        random: RandomSource,
    ) -> None:
        """`nodes` is a digest of the configuration: all founders must have the same."""
        self.member_state = member_state
        self.decided: MemberState | None = None
        self.differing: set[int] = set()  # others with another configuration
        self.unlisted: set[int] = set()  # members that the configuration lacks
        self.newcomer = NOBODY  # the last server that wanted to join
        self._node = node
        self._others = frozenset(others)
        self._nodes = nodes
        self._random = random
        self._waiting: dict[int, int] = {}  # by node: the births in this round's answers
        self._round_before: InitialMembers = ()
        self._started_over_for: InitialMembers = ()
        self._number = random.getrandbits(NUMBER_BITS)
        if member_state.stage is MemberStage.WAITING:
            self._end_rounds()

    @property
    def silent(self) -> set[int]:
        """The others that have not said yet in this round that they wait."""
        return set(self._others - self._waiting.keys())

    def questions(self, added: Iterable[int] = ()) -> list[PeerHello]:
        """The questions to send repeatedly, also to nodes that have answered.

        A question may be lost. And a node that answered "waiting" may have become a founder since;
        if a third node is gone, no round ends, and only that founder's answer can decide.
        A joining node asks until it is a member, so that the leader hears of it. It also asks the
        nodes that were `added` since the configuration was written, because one of them may lead.
        """
        if self.member_state.stage is MemberStage.INITIAL or self.decided:
            return []
        return [self._hello(other, self._number) for other in sorted(self._others.union(added))]

    def on_hello(self, hello: PeerHello) -> list[PeerHello]:
        """Answer a question; an answer may decide, or lead to the next round's questions."""
        if hello.nodes == self._nodes:
            self.differing.discard(hello.source)
        else:
            self.differing.add(hello.source)
        if self.decided:
            return []  # what this node is now is not durable, what it was is no longer true
        if not hello.is_response:
            if hello.stage is MemberStage.WAITING:
                self._start_over_for(hello.initial_members)
            if (
                hello.stage is MemberStage.NEW
                and hello.initial_members == self.member_state.initial_members
            ):
                self.newcomer = server_of(hello.source, MemberState(*hello[-3:]))
            return [self._hello(hello.source, hello.number, is_response=True)]
        if self.member_state.stage is not MemberStage.WAITING or hello.number != self._number:
            return []
        if hello.nodes != self._nodes and hello.stage is MemberStage.WAITING:
            return []  # founders need equal configurations; an existing cluster may have grown
        return self._on_answer(hello)

    def on_member(self, node: int) -> None:
        """A node has sent a message of Raft. If the configuration lacks it, it must be asked too.

        The cluster has grown then. Without this, a node that began alone would begin again.
        """
        is_unlisted = self.member_state.stage is MemberStage.WAITING and node not in self._others
        if is_unlisted and len(self._others) < MEMBERS_MAX:
            self.unlisted.add(node)
            self._others |= {node}
            self.decided = None

    def become(self, member_state: MemberState) -> None:
        """What was decided is durable."""
        assert member_state == self.decided
        self.member_state, self.decided = member_state, None

    def _on_answer(self, hello: PeerHello) -> list[PeerHello]:
        if hello.stage is not MemberStage.WAITING:
            is_known = dict(hello.initial_members).get(self._node) == self.member_state.incarnation
            self._decide(
                MemberStage.INITIAL if is_known else MemberStage.NEW, hello.initial_members
            )
        else:
            self._waiting[hello.source] = hello.incarnation
            self._end_rounds()
            if not self._waiting:
                return self.questions()
        return []

    def _end_rounds(self) -> None:
        """Begin the next round, or the cluster, when all others have said that they wait."""
        while not (self.silent or self.decided):
            initial_members = tuple(
                sorted({**self._waiting, self._node: self.member_state.incarnation}.items())
            )
            if initial_members == self._round_before:
                self._decide(MemberStage.INITIAL, initial_members)
                return
            self._begin_round(initial_members)

    def _start_over_for(self, initial_members: InitialMembers) -> None:
        """Another node may found with these births: no answer that is older may count here."""
        if initial_members not in ((), self._round_before, self._started_over_for):
            self._started_over_for = initial_members
            self._begin_round(())

    def _begin_round(self, round_before: InitialMembers) -> None:
        self._round_before = round_before
        self._waiting = {}
        self._number = self._random.getrandbits(NUMBER_BITS)

    def _decide(self, stage: MemberStage, initial_members: InitialMembers) -> None:
        self.decided = self.member_state._replace(stage=stage, initial_members=initial_members)

    def _hello(self, target: int, number: int, *, is_response: bool = False) -> PeerHello:
        member_state = self.member_state._replace(
            initial_members=self.member_state.initial_members or self._round_before
        )
        return PeerHello(self._nodes, self._node, target, number, is_response, *member_state)
