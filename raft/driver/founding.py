"""Which nodes may vote: only those that were there when the cluster began (K1).

An empty directory may be a new cluster's, or it may have lost what it promised. So its node asks
all others, round after round, and only answers to the present round's questions count.
- All others wait as well, with the same directories as in the round before: it is a founder. When
  the second round began all directories existed, and afterwards nobody had begun: so no vote and no
  write that still counts is older than any of them.
- Another node is a founder, and knows this directory: it has forgotten nothing, and is one as well.
- Another node is a founder, and does not know it: its node was here before, or came too late.
One round is not enough: a node that answered early may begin, lose its disk, and wait again.

All nodes end up with the same births. A question names the births that its sender is about to
found with, and a waiting node that has seen other ones starts over before it answers. So it drops
every answer of a directory that was lost before those births existed.
"""

from collections.abc import Iterable

from kvorum.messages.hello import Births, Life, LifeStage, PeerHello, server_of
from kvorum.messages.peer import NOBODY
from kvorum.raft.state.record import Randomness

NUMBER_BITS = 62
"""Of a round's number: no two rounds of any node have the same one."""


class Founding:
    """One node's part in it. What is decided must be durable before the node says anything else."""

    def __init__(
        self, node: int, others: Iterable[int], nodes: int, life: Life, random: Randomness
    ) -> None:
        """`nodes` is a digest of the configuration: only equal ones can begin together."""
        self.life = life
        self.decided: Life | None = None
        self.differing: set[int] = set()  # others with another configuration
        self.newcomer = NOBODY  # the last server that wanted to join
        self._node = node
        self._others = frozenset(others)
        self._nodes = nodes
        self._random = random
        self._waiting: dict[int, int] = {}  # nodes that said so in this round, and their births
        self._round_before: Births = ()
        self._started_over_for: Births = ()
        self._number = random.getrandbits(NUMBER_BITS)
        if life.stage is LifeStage.WAITING:
            self._end_rounds()

    @property
    def silent(self) -> set[int]:
        """The others that have not said yet in this round that they wait."""
        return set(self._others - self._waiting.keys())

    def questions(self, added: Iterable[int] = ()) -> list[PeerHello]:
        """What to ask again and again, also those that have answered.

        A question may be lost. And a node that waited may have begun since: where another one has
        lost its disk, and will never say again that it waits, only that node can tell. A node that
        came later asks until it is a member: so the leader hears of it. It also asks the nodes
        that were `added` since the configuration was written, because one of them may lead.
        """
        if self.life.stage is LifeStage.FOUNDER or self.decided:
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
        if not hello.is_answer:
            if hello.stage is LifeStage.WAITING:
                self._start_over_for(hello.births)
            if hello.stage is LifeStage.NEW and hello.births == self.life.births:
                self.newcomer = server_of(hello.source, Life(*hello[-3:]))
            return [self._hello(hello.source, hello.number, is_answer=True)]
        if self.life.stage is not LifeStage.WAITING or hello.number != self._number:
            return []
        if hello.nodes != self._nodes and hello.stage is LifeStage.WAITING:
            return []  # only equal ones can begin together; a cluster that exists may have grown
        return self._on_answer(hello)

    def become(self, life: Life) -> None:
        """What was decided is durable."""
        assert life == self.decided
        self.life, self.decided = life, None

    def _on_answer(self, hello: PeerHello) -> list[PeerHello]:
        if hello.stage is not LifeStage.WAITING:
            is_known = dict(hello.births).get(self._node) == self.life.birth
            self._decide(LifeStage.FOUNDER if is_known else LifeStage.NEW, hello.births)
        else:
            self._waiting[hello.source] = hello.birth
            self._end_rounds()
            if not self._waiting:
                return self.questions()
        return []

    def _end_rounds(self) -> None:
        """Begin the next round, or the cluster, when all others have said that they wait."""
        while not (self.silent or self.decided):
            births = tuple(sorted({**self._waiting, self._node: self.life.birth}.items()))
            if births == self._round_before:
                self._decide(LifeStage.FOUNDER, births)
                return
            self._begin_round(births)

    def _start_over_for(self, births: Births) -> None:
        """Another node may found with these births: no answer that is older may count here."""
        if births not in ((), self._round_before, self._started_over_for):
            self._started_over_for = births
            self._begin_round(())

    def _begin_round(self, round_before: Births) -> None:
        self._round_before = round_before
        self._waiting = {}
        self._number = self._random.getrandbits(NUMBER_BITS)

    def _decide(self, stage: LifeStage, births: Births) -> None:
        self.decided = self.life._replace(stage=stage, births=births)

    def _hello(self, target: int, number: int, *, is_answer: bool = False) -> PeerHello:
        life = self.life._replace(births=self.life.births or self._round_before)
        return PeerHello(self._nodes, self._node, target, number, is_answer, *life)
