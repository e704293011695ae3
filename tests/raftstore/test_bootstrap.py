"""An empty directory gives a node a vote only if nobody has begun without it (K1)."""

from random import Random

import pytest

from kvorum.messages.hello import Life, LifeStage, PeerHello, server_of
from kvorum.messages.peer import NOBODY
from kvorum.raftstore.bootstrap import Founding

CONFIG, ANOTHER_CONFIG = 7, 8


class Meeting:
    """Nodes 1 to 3, and a mailbox for each: a test says what arrives, and when."""

    def __init__(self) -> None:
        self.nodes: dict[int, Founding] = {}
        self.random = Random(1)
        self.mail: list[PeerHello] = []

    def born(self, node, config=CONFIG):
        """A node begins with an empty directory."""
        birth = self.nodes[node].life.birth + 1 if node in self.nodes else 100 * node + 1
        return self.started(node, Life(birth, LifeStage.WAITING, ()), config)

    def started(self, node, life, config=CONFIG):
        """A node begins with what its directory remembers."""
        others = {1, 2, 3} - {node}
        self.nodes[node] = Founding(node, others, config, life, self.random)
        return self.nodes[node]

    def ask(self, *nodes: int):
        """These nodes ask all others."""
        for node in nodes:
            self.mail += self.nodes[node].questions()

    def settle(self):
        """All talk until nobody has anything to say, and what they decide is durable."""
        while self.mail:
            hello = self.mail.pop(0)
            if hello.target in self.nodes:
                self.mail += self.nodes[hello.target].on_hello(hello)
                self.keep()

    def answer(self, asker, asked):
        """One question and its answer."""
        for question in self.nodes[asker].questions():
            if question.target == asked:
                for found in self.nodes[asked].on_hello(question):
                    self.nodes[asker].on_hello(found)

    def keep(self):
        """What was decided is durable."""
        for node in self.nodes.values():
            if node.decided:
                node.become(node.decided)

    def stages(self):
        """Of each node."""
        return {at: node.life.stage.value for at, node in sorted(self.nodes.items())}


@pytest.fixture
def meeting():
    """Nobody is there yet."""
    return Meeting()


def test_a_cluster_begins_when_all_its_nodes_have_met(meeting):
    """All remember the same births."""
    for node in (1, 2, 3):
        meeting.born(node)
    meeting.ask(3)
    meeting.settle()
    assert meeting.stages() == {1: "waiting", 2: "waiting", 3: "founder"}

    meeting.ask(1, 2)
    meeting.settle()
    assert set(meeting.stages().values()) == {"founder"}
    assert {node.life.births for node in meeting.nodes.values()} == {((1, 101), (2, 201), (3, 301))}


def test_a_majority_founds_nothing(meeting):
    """K1: the third node may be all that is left of a cluster."""
    meeting.born(1)
    meeting.born(2)
    for _ in range(5):
        meeting.ask(1, 2)
        meeting.settle()

    assert meeting.stages() == {1: "waiting", 2: "waiting"}
    assert meeting.nodes[1].silent == {3}


def test_a_lone_node_asks_nobody():
    """No other node could know more."""
    founding = Founding(4, (), CONFIG, Life(9, LifeStage.WAITING, ()), Random(1))

    assert founding.questions() == []
    assert founding.decided == Life(9, LifeStage.FOUNDER, ((4, 9),))


def test_a_node_that_lost_its_disk_is_new(meeting):
    """K1: it may have voted, and acknowledged what only one other node has."""
    for node in (1, 2, 3):
        meeting.born(node)
    for _ in range(2):
        meeting.ask(1, 2, 3)
        meeting.settle()
    births = meeting.nodes[1].life.births

    meeting.born(2)
    meeting.ask(2)
    meeting.settle()

    assert meeting.nodes[2].life == Life(202, LifeStage.NEW, births)


def test_a_new_node_asks_to_join(meeting):
    """Its cluster hears that it is another server now; another cluster does not care."""
    births = ((1, 101), (2, 201), (3, 301))
    founder = meeting.started(1, Life(101, LifeStage.FOUNDER, births))
    stranger = meeting.started(3, Life(301, LifeStage.FOUNDER, ((1, 102), (2, 201), (3, 301))))
    life = Life(202, LifeStage.NEW, births)
    meeting.started(2, life)

    meeting.ask(2)
    meeting.settle()

    assert (founder.newcomer, stranger.newcomer) == (server_of(2, life), NOBODY)


def test_a_node_that_waited_is_asked_again(meeting):
    """It may have begun since, and the last one that is missing may be gone for good."""
    waiting = meeting.born(1)
    meeting.born(2)
    meeting.answer(1, 2)
    assert waiting.silent == {3}
    births = ((1, 101), (2, 201), (3, 301))
    meeting.started(2, Life(201, LifeStage.FOUNDER, births))

    meeting.ask(1)
    meeting.settle()
    assert waiting.life == Life(101, LifeStage.FOUNDER, births)


def test_a_founder_asks_nobody_after_a_restart(meeting):
    """A majority is enough then."""
    node = meeting.started(1, Life(101, LifeStage.FOUNDER, ((1, 101), (2, 201), (3, 301))))
    assert node.questions() == []
    assert node.decided is None


def test_one_round_is_not_enough(meeting):
    """K1: node 1 would begin with the new directory of node 3, which has voted before it was lost.

    So nodes 1 and 3 could elect a second leader of the term that nodes 2 and 3 have one of.
    """
    for node in (1, 2, 3):
        meeting.born(node)
    meeting.answer(1, 2)
    for other in (1, 3, 1, 3):
        meeting.answer(2, other)
    meeting.keep()
    meeting.answer(3, 2)
    meeting.keep()
    assert meeting.stages() == {1: "waiting", 2: "founder", 3: "founder"}

    meeting.born(3)
    meeting.answer(1, 3)
    assert meeting.nodes[1].decided is None
    meeting.answer(1, 2)
    meeting.keep()
    meeting.answer(3, 1)
    meeting.keep()
    assert meeting.stages() == {1: "founder", 2: "founder", 3: "new"}


def test_an_answer_to_an_earlier_round_does_not_count(meeting):
    """It was given before all directories existed."""
    for node in (1, 2, 3):
        meeting.born(node)
    asker = meeting.nodes[1]
    questions = asker.questions()
    answers = [answer for at in questions for answer in meeting.nodes[at.target].on_hello(at)]
    for answer in answers:
        asker.on_hello(answer)  # the first round is over

    for late in answers * 2:
        assert asker.on_hello(late) == []

    assert asker.decided is None
    assert asker.silent == {2, 3}


def test_rounds_go_on_until_two_agree(meeting):
    """A disk that is lost between two rounds gives another birth: nobody counts on the old one."""
    for node in (1, 2, 3):
        meeting.born(node)
    meeting.answer(1, 2)
    meeting.answer(1, 3)
    meeting.born(3)
    meeting.answer(1, 2)
    meeting.answer(1, 3)
    assert meeting.nodes[1].decided is None

    meeting.answer(1, 2)
    meeting.answer(1, 3)
    assert meeting.nodes[1].decided == Life(101, LifeStage.FOUNDER, ((1, 101), (2, 201), (3, 302)))


def test_nobody_hears_of_a_decision_before_it_is_durable(meeting):
    """After a crash it would not be true."""
    for node in (1, 2, 3):
        meeting.born(node)
    for _ in range(2):
        meeting.answer(1, 2)
        meeting.answer(1, 3)
    decided = meeting.nodes[1]
    assert decided.decided is not None
    (question,) = (at for at in meeting.nodes[2].questions() if at.target == 1)

    assert decided.on_hello(question) == []
    assert decided.questions() == []
    decided.become(decided.decided)
    (told,) = decided.on_hello(question)
    assert (told.stage, told.number, told.is_answer) == (LifeStage.FOUNDER, question.number, True)


def test_nodes_with_other_configurations_do_not_begin_together(meeting):
    """They would count majorities of other nodes; each knows of the others, and that it is over."""
    for node in (1, 2):
        meeting.born(node)
    meeting.born(3, config=ANOTHER_CONFIG)
    for _ in range(3):
        meeting.ask(1, 2, 3)
        meeting.settle()
    assert set(meeting.stages().values()) == {"waiting"}
    assert meeting.nodes[1].differing == {3}
    assert meeting.nodes[3].differing == {1, 2}

    meeting.started(3, meeting.nodes[3].life)
    for _ in range(2):
        meeting.ask(1, 2, 3)
        meeting.settle()
    assert set(meeting.stages().values()) == {"founder"}
    assert meeting.nodes[1].differing == set()


@pytest.mark.parametrize(("birth", "stage"), [(101, LifeStage.FOUNDER), (109, LifeStage.NEW)])
def test_a_new_node_knows_who_was_there(meeting, birth, stage):
    """In the end all disks may have been lost once, one after the other."""
    meeting.born(1)
    births = ((1, meeting.nodes[1].life.birth if birth == 101 else birth), (2, 201), (3, 301))
    meeting.started(2, Life(202, LifeStage.NEW, births))
    meeting.answer(1, 2)

    decided = meeting.nodes[1].decided
    assert decided is not None
    assert (decided.stage, decided.births) == (stage, births)


def test_two_founders_cannot_know_different_directories_of_the_third(meeting):
    """Node 1 never hears from the new directory of node 3, and would refuse it for ever."""
    for node in (1, 2, 3):
        meeting.born(node)
    for other in (2, 3, 3):
        meeting.answer(1, other)
    meeting.born(3)
    for other in (1, 3, 1):
        meeting.answer(2, other)
    meeting.answer(1, 2)
    meeting.answer(2, 3)
    meeting.keep()

    meeting.ask(1, 2, 3)
    meeting.settle()
    assert {node.life.births for node in meeting.nodes.values()} == {((1, 101), (2, 201), (3, 302))}


def test_a_late_answer_of_a_lost_founder_does_not_count(meeting):
    """Node 3 has since helped node 2 to begin with another directory of node 1."""
    for node in (1, 2, 3):
        meeting.born(node)
    for other in (2, 3, 2, 3):
        meeting.answer(1, other)
    meeting.keep()
    meeting.mail = meeting.nodes[1].on_hello(meeting.nodes[3].questions()[0])
    meeting.born(1)
    for other in (1, 3, 1, 3):
        meeting.answer(2, other)

    meeting.ask(1, 2, 3)
    meeting.settle()
    assert {node.life.births for node in meeting.nodes.values()} == {((1, 102), (2, 201), (3, 301))}


def test_a_lone_node_asks_a_member_that_calls_it(meeting):
    """K1: the cluster began with it alone, has grown, and it has lost its disk."""
    lone = meeting.nodes[1] = Founding(1, (), CONFIG, Life(102, LifeStage.WAITING, ()), Random(1))
    meeting.started(2, Life(201, LifeStage.NEW, ((1, 101),)), ANOTHER_CONFIG)

    lone.on_member(2)
    meeting.answer(1, 2)
    lone.on_member(2)

    assert lone.decided == Life(102, LifeStage.NEW, ((1, 101),))
