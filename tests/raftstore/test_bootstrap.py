"""An empty directory gives a node a vote only if nobody has begun without it (K1)."""

from random import Random

import pytest

from kvorum.messages.hello import MemberStage, MemberState, PeerHello, server_of
from kvorum.messages.peer import NOBODY
from kvorum.raftstore.bootstrap import Bootstrap

CONFIG, ANOTHER_CONFIG = 7, 8


class Meeting:
    """Nodes 1 to 3, and a mailbox for each: a test says what arrives, and when."""

    def __init__(self) -> None:
        self.nodes: dict[int, Bootstrap] = {}
        self.random = Random(1)
        self.mail: list[PeerHello] = []

    def born(self, node, config=CONFIG):
        """A node begins with an empty directory."""
        incarnation = (
            self.nodes[node].member_state.incarnation + 1 if node in self.nodes else 100 * node + 1
        )
        return self.started(node, MemberState(incarnation, MemberStage.WAITING, ()), config)

    def started(self, node, member_state, config=CONFIG):
        """A node begins with what its directory remembers."""
        others = {1, 2, 3} - {node}
        self.nodes[node] = Bootstrap(node, others, config, member_state, self.random)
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
        return {at: node.member_state.stage.value for at, node in sorted(self.nodes.items())}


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
    assert meeting.stages() == {1: "waiting", 2: "waiting", 3: "initial"}

    meeting.ask(1, 2)
    meeting.settle()
    assert set(meeting.stages().values()) == {"initial"}
    assert {node.member_state.initial_members for node in meeting.nodes.values()} == {
        ((1, 101), (2, 201), (3, 301))
    }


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
    bootstrap = Bootstrap(4, (), CONFIG, MemberState(9, MemberStage.WAITING, ()), Random(1))

    assert bootstrap.questions() == []
    assert bootstrap.decided == MemberState(9, MemberStage.INITIAL, ((4, 9),))


def test_a_node_that_lost_its_disk_is_new(meeting):
    """K1: it may have voted, and acknowledged what only one other node has."""
    for node in (1, 2, 3):
        meeting.born(node)
    for _ in range(2):
        meeting.ask(1, 2, 3)
        meeting.settle()
    initial_members = meeting.nodes[1].member_state.initial_members

    meeting.born(2)
    meeting.ask(2)
    meeting.settle()

    assert meeting.nodes[2].member_state == MemberState(202, MemberStage.NEW, initial_members)


def test_a_new_node_asks_to_join(meeting):
    """Its cluster hears that it is another server now; another cluster does not care."""
    initial_members = ((1, 101), (2, 201), (3, 301))
    founder = meeting.started(1, MemberState(101, MemberStage.INITIAL, initial_members))
    stranger = meeting.started(
        3, MemberState(301, MemberStage.INITIAL, ((1, 102), (2, 201), (3, 301)))
    )
    member_state = MemberState(202, MemberStage.NEW, initial_members)
    meeting.started(2, member_state)

    meeting.ask(2)
    meeting.settle()

    assert (founder.newcomer, stranger.newcomer) == (server_of(2, member_state), NOBODY)


def test_a_node_that_waited_is_asked_again(meeting):
    """It may have begun since, and the last one that is missing may be gone for good."""
    waiting = meeting.born(1)
    meeting.born(2)
    meeting.answer(1, 2)
    assert waiting.silent == {3}
    initial_members = ((1, 101), (2, 201), (3, 301))
    meeting.started(2, MemberState(201, MemberStage.INITIAL, initial_members))

    meeting.ask(1)
    meeting.settle()
    assert waiting.member_state == MemberState(101, MemberStage.INITIAL, initial_members)


def test_a_founder_asks_nobody_after_a_restart(meeting):
    """A majority is enough then."""
    node = meeting.started(1, MemberState(101, MemberStage.INITIAL, ((1, 101), (2, 201), (3, 301))))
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
    assert meeting.stages() == {1: "waiting", 2: "initial", 3: "initial"}

    meeting.born(3)
    meeting.answer(1, 3)
    assert meeting.nodes[1].decided is None
    meeting.answer(1, 2)
    meeting.keep()
    meeting.answer(3, 1)
    meeting.keep()
    assert meeting.stages() == {1: "initial", 2: "initial", 3: "new"}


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
    assert meeting.nodes[1].decided == MemberState(
        101, MemberStage.INITIAL, ((1, 101), (2, 201), (3, 302))
    )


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
    assert (told.stage, told.number, told.is_response) == (
        MemberStage.INITIAL,
        question.number,
        True,
    )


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

    meeting.started(3, meeting.nodes[3].member_state)
    for _ in range(2):
        meeting.ask(1, 2, 3)
        meeting.settle()
    assert set(meeting.stages().values()) == {"initial"}
    assert meeting.nodes[1].differing == set()


@pytest.mark.parametrize(
    ("incarnation", "stage"), [(101, MemberStage.INITIAL), (109, MemberStage.NEW)]
)
def test_a_new_node_knows_who_was_there(meeting, incarnation, stage):
    """In the end all disks may have been lost once, one after the other."""
    meeting.born(1)
    initial_members = (
        (1, meeting.nodes[1].member_state.incarnation if incarnation == 101 else incarnation),
        (2, 201),
        (3, 301),
    )
    meeting.started(2, MemberState(202, MemberStage.NEW, initial_members))
    meeting.answer(1, 2)

    decided = meeting.nodes[1].decided
    assert decided is not None
    assert (decided.stage, decided.initial_members) == (stage, initial_members)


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
    assert {node.member_state.initial_members for node in meeting.nodes.values()} == {
        ((1, 101), (2, 201), (3, 302))
    }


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
    assert {node.member_state.initial_members for node in meeting.nodes.values()} == {
        ((1, 102), (2, 201), (3, 301))
    }


def test_a_lone_node_asks_a_member_that_calls_it(meeting):
    """K1: the cluster began with it alone, has grown, and it has lost its disk."""
    lone = meeting.nodes[1] = Bootstrap(
        1, (), CONFIG, MemberState(102, MemberStage.WAITING, ()), Random(1)
    )
    meeting.started(2, MemberState(201, MemberStage.NEW, ((1, 101),)), ANOTHER_CONFIG)

    lone.on_member(2)
    meeting.answer(1, 2)
    lone.on_member(2)

    assert lone.decided == MemberState(102, MemberStage.NEW, ((1, 101),))
