"""The clerk's brain against real servers in a world that goes wrong."""

from random import Random

import pytest

from kvorum.kv.client.op import changes
from kvorum.kv.client.outcomes import NEVER, Completion, Failed, Ok, Unknown
from kvorum.kv.client.reads import ReadCall
from kvorum.kv.client.router import Router
from kvorum.kv.client.session import ACKNOWLEDGE_S, MEMBERS_S, SESSION_BITS, WATCH_LOST_S
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.kv.state import sessions
from kvorum.messages.client import (
    LINEARIZABLE,
    STALE,
    WAIT,
    BatchResult,
    ClientReply,
    ClientRequest,
    ErrorResponse,
    Hello,
    ListedMember,
    MemberList,
    MembersRequest,
    OpenSession,
    ReadRequest,
    ReadResponse,
    Result,
    SessionOpened,
    Welcome,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.client.simulation import World, check


@pytest.mark.parametrize("seed", range(60))
def test_whatever_happens_no_outcome_is_wrong(seed):
    """C1, C2: acknowledged is executed once, in order and with that result; failed never is."""
    world = World(seed)
    for step in range(600):
        world.chance()
        if step < 400:
            for clerk in range(len(world.clerks)):
                if world.random.random() < 0.3:
                    world.write(clerk, world.random.choice((0.1, 1.0, 10.0)))
                if world.random.random() < 0.1:
                    world.read(clerk, world.random.choice((0.1, 1.0, 10.0)))
        world.step()
    world.heal()
    for _ in range(2_500):
        world.group.commit(100)
        world.step()

    for router in world.clerks:
        world.settle(router.close())
    assert set(world.outcomes) == set(world.tokens)
    check(world)


@pytest.mark.parametrize("result_bytes_max", [500, sessions.RESULT_BYTES_MAX])
@pytest.mark.parametrize("seed", range(20))
def test_when_all_is_well_again_every_call_is_done(seed, result_bytes_max, monkeypatch):
    """Patient calls end well, however bad it was before, and however few results are kept."""
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX", result_bytes_max)
    world = World(seed)
    for step in range(300):
        world.chance()
        if step < 100:
            world.write(0, 1_000.0)
            world.read(1, 1_000.0)
        world.step()
    world.heal()
    for _ in range(2_500):
        world.group.commit(100)
        world.step()

    assert set(world.outcomes) == set(world.tokens)
    check(world)


BEFORE_MS = 1_800_000


def welcome(number: int, leader: str, before_ms: int = BEFORE_MS) -> Welcome:
    """The answer to a Hello with that number."""
    return Welcome(number, 1, "kvorum", 1, leader, 500, 1_000, before_ms)


class Talk:
    """One brain and its clock; what it asks is kept, what it is told is said here."""

    def __init__(self, endpoints: tuple[str, ...] = ("a", "b", "c"), seed: int = 1) -> None:
        self.now = 0.0
        self.router = Router(endpoints, Random(seed), self.now)
        self.settled: list[Completion] = []
        self.session = 0

    def asks(self, after_s: float = 0.0) -> list[tuple[str, ClientRequest]]:
        """What it asks now."""
        self.now += after_s
        requests, settled = self.router.turn(self.now)
        self.settled += settled
        return requests

    def asks_whom(self, after_s: float = 0.0) -> list[tuple[str, type]]:
        """The same, in short."""
        return [(endpoint, type(request)) for endpoint, request in self.asks(after_s)]

    def hears(self, endpoint: str, reply: ClientReply) -> None:
        """A server says something."""
        self.router.on_reply(endpoint, reply, self.now)

    def get(self, name: str, level: int = LINEARIZABLE, timeout_s: float = 5.0) -> None:
        """Somebody reads a key."""
        operation = encode(Get(Key(name.encode())))
        self.router.read(level, ReadCall(name, operation, self.now + timeout_s))

    def put(self, name: str, timeout_s: float = 5.0, value: bytes = b"v") -> None:
        """Somebody writes a key."""
        operation = encode(Put(Key(name.encode()), Value(value)))
        self.router.write(name, operation, self.now + timeout_s)

    def question(self) -> tuple[str, ReadRequest]:
        """A read, the server that is asked it, and the question."""
        self.get("k")
        found = [(at, request) for at, request in self.asks() if isinstance(request, ReadRequest)]
        (asked,) = found
        return asked

    def opening(self, name: str) -> tuple[str, OpenSession]:
        """Its first write: the server that it greets, and then asks for a session."""
        self.put(name)
        ((endpoint, hello),) = self.asks()
        assert isinstance(hello, Hello)
        self.hears(endpoint, welcome(hello.request_id, endpoint))
        ((asked, opening),) = self.asks()
        assert isinstance(opening, OpenSession) and asked == endpoint
        return endpoint, opening

    def open(self) -> str:
        """A session with a server that takes writes; the first of them is done."""
        endpoint, opening = self.opening("first")
        self.session = opening.session
        self.hears(endpoint, SessionOpened(opening.request_id, opening.session))
        assert self.asks_whom() == [(endpoint, WriteRequest)]
        self.wrote(endpoint, 1)
        self.asks()
        return endpoint

    def open_with_result(self) -> str:
        """The same, and the server keeps the result of the second write."""
        endpoint = self.open()
        self.put("second")
        self.asks()
        self.wrote(endpoint, 2, BatchResult(2, 2, (Result(2, ErrorCode.OK, True),)))
        return endpoint

    def wrote(self, endpoint: str, through: int, *executed: BatchResult, revision: int = 1) -> None:
        """A server has executed everything up to a number; each made a revision, if none say."""
        executed = executed or (BatchResult(through, through, ()),)
        self.hears(endpoint, WriteResponse(self.session, through, revision, executed))

    def refused(self, endpoint: str, number: int, reason: int, leader: str = "") -> None:
        """A server refuses a write."""
        self.hears(endpoint, ErrorResponse(self.session, number, reason, leader))


def test_a_hint_is_followed_at_once():
    """And the leader it names is remembered, though it was not in the list."""
    talk = Talk()
    asked, question = talk.question()
    talk.hears(asked, ErrorResponse(0, question.request_id, ErrorCode.NOT_LEADER, "leader"))

    assert talk.asks_whom() == [("leader", Hello), ("leader", ReadRequest)]
    assert "leader" in talk.router.endpoints


def test_a_clerk_learns_which_members_there_are_while_it_works():
    """All nodes that it was given may be replaced one by one, and then the last of them fails."""
    talk = Talk(("a",))
    talk.get("k", timeout_s=60)
    asked = [request for _, request in talk.asks() if isinstance(request, MembersRequest)]
    members = ListedMember(1, "removed", "", "a", ""), ListedMember(4, "voter", "node4", "d", "")
    talk.hears("a", MemberList(asked[0].request_id, members))

    talk.router.on_unreachable("a", talk.now)

    assert {endpoint for endpoint, _ in talk.asks(1.0)} == {"d"}
    later = [request for _ in range(60) for _, request in talk.asks(MEMBERS_S / 50)]
    assert MembersRequest in map(type, later)


def test_servers_that_name_each_other_are_not_asked_without_end():
    """After some hints in a row it waits a moment."""
    talk = Talk(("a", "b"))
    endpoint, question = talk.question()
    rounds = 0
    while rounds < 20:
        rounds += 1
        other = "b" if endpoint == "a" else "a"
        talk.hears(endpoint, ErrorResponse(0, question.request_id, ErrorCode.NOT_LEADER, other))
        requests = talk.asks()
        if not requests:
            break
        endpoint, again = requests[-1]
        assert isinstance(again, ReadRequest)
        question = again

    assert rounds <= 5
    assert talk.asks(0.02)


def test_many_refusals_at_once_are_acted_on_once():
    """A server that kept questions until it led refuses them all: the first has all asked again."""
    talk = Talk()
    asked, opening = talk.opening("w")
    questions: list[tuple[str, ClientRequest]] = [(asked, opening)]
    for number in range(10):
        talk.get(f"r{number}")
        questions += talk.asks()
    again = []
    for _, question in questions:
        assert isinstance(question, OpenSession | ReadRequest)
        talk.hears(asked, ErrorResponse(0, question.request_id, ErrorCode.NOT_LEADER, asked))
        again += talk.asks_whom()

    assert again == [(asked, Hello), (asked, OpenSession), (asked, ReadRequest)]


def test_many_refused_writes_are_sent_again_once():
    """Refusals of writes that are on their way again say nothing new; later refusals do."""
    talk = Talk()
    leader = talk.open()
    for name in ("a", "b", "c", "d"):
        talk.put(name)
        talk.asks()
    again = []
    for number in (2, 3, 4, 5):
        talk.refused(leader, number, ErrorCode.NOT_LEADER, leader)
        again += talk.asks_whom()
    assert again == [(leader, Hello), (leader, WriteRequest)]

    talk.refused(leader, 2, ErrorCode.LEADERSHIP_LOST, "other")
    assert talk.asks_whom() == [("other", Hello), ("other", WriteRequest)]


def test_a_session_is_asked_for_again_under_its_number():
    """Each request may be executed: they open one session, and the first answer is enough."""
    talk = Talk()
    asked, opening = talk.opening("k")
    talk.router.on_unreachable(asked, talk.now)
    elsewhere, second = talk.asks(0.02)[-1]
    assert isinstance(second, OpenSession) and elsewhere != asked
    assert (second.session, second.before_ms) == (opening.session, BEFORE_MS)
    talk.hears(asked, SessionOpened(opening.request_id, opening.session))

    assert talk.asks_whom() == [(elsewhere, WriteRequest)]
    talk.hears(elsewhere, SessionOpened(second.request_id, second.session))
    talk.put("k2")
    ((_, writes),) = talk.asks()
    assert isinstance(writes, WriteRequest)
    assert (writes.session, writes.first_sequence) == (opening.session, 2)


def test_nobody_can_guess_the_number_of_a_session():
    """K3: a client that knows it could write in another one's name."""
    numbers = [Talk(seed=seed).opening("k")[1].session for seed in range(200)]

    assert len(set(numbers)) == 200
    assert max(numbers).bit_length() == SESSION_BITS
    for bit in range(SESSION_BITS):
        assert 50 < sum(number >> bit & 1 for number in numbers) < 150, "each bit is drawn"


def test_a_session_that_was_asked_for_too_late_is_asked_for_anew():
    """C2: a server has refused to open it; the next Welcome tells until when it may be opened."""
    talk = Talk()
    asked, opening = talk.opening("k")
    talk.hears(asked, ErrorResponse(0, opening.request_id, ErrorCode.SESSION_EXPIRED, ""))

    ((_, hello),) = talk.asks()
    assert isinstance(hello, Hello)
    talk.hears(asked, welcome(hello.request_id, asked, before_ms=2 * BEFORE_MS))
    ((_, again),) = talk.asks()
    assert isinstance(again, OpenSession) and again.before_ms == 2 * BEFORE_MS


def test_a_write_that_is_sent_again_gets_the_result_of_its_one_execution():
    """Whichever server tells it, and whatever has happened since."""
    talk = Talk()
    leader = talk.open()
    talk.put("k")
    talk.asks()
    talk.router.on_unreachable(leader, talk.now)
    elsewhere, again = talk.asks(0.02)[-1]
    assert isinstance(again, WriteRequest) and again.first_sequence == 2

    talk.wrote(elsewhere, 2, BatchResult(2, 17, ()), revision=99)
    talk.wrote(leader, 2, BatchResult(2, 17, ()), revision=17)
    talk.asks()

    assert talk.settled == [("first", Ok(1, 1)), ("k", Ok(17, 17))]
    assert talk.router.revision == 99


def test_a_late_welcome_is_not_followed():
    """It names the leader of before the last move."""
    talk = Talk()
    talk.get("k")
    (asked, hello), (_, question) = talk.asks()
    assert isinstance(hello, Hello) and isinstance(question, ReadRequest)
    for endpoint, hint in ((asked, "leader"), ("leader", asked)):
        talk.hears(endpoint, ErrorResponse(0, question.request_id, ErrorCode.NOT_LEADER, hint))
        question = talk.asks()[-1][1]
        assert isinstance(question, ReadRequest)
    talk.hears(asked, welcome(hello.request_id, "leader"))

    assert talk.asks() == []


def test_a_server_that_hangs_is_left():
    """C4: first the clerk asks the others for the leader, then it uses one of them for a while."""
    talk = Talk()
    asked, _ = talk.question()

    around = talk.asks_whom(0.3)
    assert (asked, Hello) in around and len(around) == 2
    assert talk.asks(0.1) == []
    assert talk.asks(0.25) == []  # it moves, and waits a moment
    elsewhere = talk.asks_whom(0.02)
    assert elsewhere[-1][1] is ReadRequest and elsewhere[-1][0] != asked
    talk.router.on_unreachable(elsewhere[-1][0], talk.now)
    third = talk.asks_whom(0.02)
    assert {asked, elsewhere[0][0], third[0][0]} == {"a", "b", "c"}


def test_without_a_descriptor_only_the_server_in_use_cannot_be_done_without():
    """Another one that is asked for the leader counts as away; the one in use may answer yet."""
    talk = Talk()
    asked, _ = talk.question()
    (other, *_) = [endpoint for endpoint, _ in talk.asks_whom(0.3) if endpoint != asked]

    talk.router.on_no_descriptor(other, talk.now)
    talk.asks()
    assert talk.settled == []

    talk.router.on_no_descriptor(asked, talk.now)
    talk.asks()
    assert [outcome for _, outcome in talk.settled] == [Failed(ErrorCode.NO_DESCRIPTOR)]


def test_others_tell_of_the_next_leader():
    """C4: while the server in use hangs, another one names the next leader."""
    talk = Talk()
    asked, _ = talk.question()
    other = next(endpoint for endpoint, _ in talk.asks(0.3) if endpoint != asked)
    talk.hears(other, welcome(1, other))

    assert talk.asks_whom() == [(other, Hello), (other, ReadRequest)]


def test_a_slow_server_is_not_asked_twice_soon():
    """It speaks, so it lives; what it was asked is sent again after seconds, then later still."""
    talk = Talk()
    talk.get("k", timeout_s=99)
    asked = talk.asks()[0][0]
    times = []
    for _ in range(200):
        if (asked, ReadRequest) in talk.asks_whom(0.125):
            times.append(talk.now)
        talk.hears(asked, welcome(1, asked))

    assert times == [2.0, 6.0, 14.0]


def test_an_overloaded_server_is_given_time():
    """The waits double, and only of what was refused."""
    talk = Talk()
    leader = talk.open()
    talk.put("k")
    waits = []
    for _ in range(8):
        refused = talk.now
        while not (requests := talk.asks()):
            talk.now = talk.router.due(talk.now)
        waits.append(talk.now - refused)
        assert [type(request) for _, request in requests] == [WriteRequest]
        talk.refused(leader, 2, ErrorCode.OVERLOADED)

    assert waits[0] == 0
    assert waits[1] < 0.006 < waits[4] < 0.05 < waits[7] <= 0.2
    talk.now += 10
    talk.asks()
    assert talk.settled[-1] == ("k", Failed(ErrorCode.OVERLOADED))


def test_results_that_fill_a_session_are_asked_for_again():
    """The answer that had them was lost with a leader; only they can make room for the next one."""
    talk = Talk()
    leader = talk.open()
    talk.put("executed")
    talk.put("next")
    talk.asks()

    talk.refused(leader, 3, ErrorCode.UNACKNOWLEDGED)
    ((_, again),) = talk.asks(0.2)

    assert isinstance(again, WriteRequest)
    assert again.first_sequence == 2


def test_reads_whose_answers_are_too_long_are_asked_for_in_smaller_parts():
    """At once, as the server is well; part of a long answer is no sign that more would fit."""
    talk = Talk()
    for number in range(16):
        talk.get(f"k{number}")
    asked, question = talk.asks()[-1]
    assert isinstance(question, ReadRequest)
    lengths = []
    for _ in range(5):
        talk.hears(asked, ErrorResponse(0, question.request_id, ErrorCode.TOO_LARGE, asked))
        _, question = talk.asks()[-1]
        assert isinstance(question, ReadRequest)
        lengths.append(len(question.operations))
    assert lengths == [16, 16, 8, 4, 2]  # of a window of 64, which is halved each time

    talk.hears(asked, ReadResponse(question.request_id, 9, 0, (b"v",)))
    talk.hears(
        asked, ReadResponse(question.request_id, 9, 1, (b"v",) * (len(question.operations) - 1))
    )
    _, later = talk.asks()[-1]
    assert isinstance(later, ReadRequest)
    assert len(later.operations) == 2 * len(question.operations)


def test_a_full_disk_fails_writes_and_not_reads():
    """O1: at once, as the next write may find room."""
    talk = Talk()
    leader = talk.open()
    talk.put("k")
    talk.asks()
    talk.refused(leader, 2, ErrorCode.DISK_FULL)
    talk.get("k")

    assert talk.asks_whom() == [(leader, ReadRequest)]
    assert talk.settled == [("first", Ok(1, 1)), ("k", Failed(ErrorCode.DISK_FULL))]
    talk.put("k2")
    assert talk.asks_whom(0.01) == [(leader, WriteRequest)]
    results = (Result(8, ErrorCode.OK, None), Result(9, ErrorCode.OK, None))
    talk.wrote(leader, 3, BatchResult(3, 9, results))
    talk.asks()
    assert talk.settled[2:] == [("k2", Ok(9, 9))]


def test_a_full_disk_at_the_first_write():
    """There is not even a session yet."""
    talk = Talk()
    asked, opening = talk.opening("k")
    talk.hears(asked, ErrorResponse(0, opening.request_id, ErrorCode.DISK_FULL, ""))
    talk.asks()

    assert talk.settled == [("k", Failed(ErrorCode.DISK_FULL))]


@pytest.mark.parametrize(
    ("reason", "code"),
    [(ErrorCode.TOO_LARGE, ErrorCode.TOO_LARGE), (ErrorCode.UNSUPPORTED, ErrorCode.UNSUPPORTED)],
)
def test_an_operation_that_is_refused_for_good_does_not_hold_up_the_others(reason, code):
    """It fails, and Nothing takes its number."""
    talk = Talk()
    leader = talk.open()
    for name in ("a", "b", "c"):
        talk.put(name)
    talk.asks()
    talk.refused(leader, 3, reason)

    ((_, again),) = talk.asks()
    assert isinstance(again, WriteRequest)
    assert [number for number, *_ in again.operations] == [1, 0, 1]
    assert talk.settled[-1] == ("b", Failed(code))


def test_writes_out_of_order_are_sent_again_once():
    """However many of them say so."""
    talk = Talk()
    leader = talk.open()
    for name in ("a", "b", "c"):
        talk.put(name)
        talk.asks()
    for _ in range(2):
        talk.refused(leader, 2, ErrorCode.OUT_OF_ORDER)

    ((_, again),) = talk.asks()
    assert isinstance(again, WriteRequest)
    assert (again.first_sequence, len(again.operations)) == (2, 3)
    talk.refused(leader, 2, ErrorCode.OUT_OF_ORDER)
    assert talk.asks() == []


def test_another_version_ends_every_call():
    """No server of the cluster would understand."""
    talk = Talk()
    talk.put("k")
    talk.get("k")
    (asked, hello), *_ = talk.asks()
    assert isinstance(hello, Hello)
    talk.hears(asked, ErrorResponse(0, hello.request_id, ErrorCode.BAD_VERSION, ""))
    talk.asks()

    assert {outcome for _, outcome in talk.settled} == {Failed(ErrorCode.BAD_VERSION)}
    assert len(talk.settled) == 2


def test_an_older_state_is_asked_for_again_elsewhere():
    """R5."""
    talk = Talk()
    leader = talk.open()
    talk.wrote(leader, 1, revision=50)
    asked, question = talk.question()
    talk.hears(asked, ReadResponse(question.request_id, 49, 0, (b"old",)))

    assert talk.router.session().stale_responses == 1
    elsewhere, again = talk.asks(0.02)[-1]
    assert isinstance(again, ReadRequest)
    assert elsewhere != asked and again.request_id != question.request_id


def test_an_old_session_is_not_used_again():
    """Servers forget it after an hour without use; after half of that another is opened."""
    talk = Talk()
    leader = talk.open()
    talk.now += 1_700
    talk.put("late")

    assert talk.asks_whom()[0] == (leader, WriteRequest)
    talk.wrote(leader, 2)
    talk.asks()
    talk.now += 1_900
    talk.put("later")
    assert talk.asks_whom()[0] == (leader, OpenSession)


def test_a_write_that_outlived_its_session_is_unknown_and_nobody_asks_for_another():
    """It may have been executed, and with the session nobody knows any more."""
    talk = Talk()
    leader = talk.open()
    talk.put("old", timeout_s=9_000)
    talk.asks()
    talk.now += 1_900
    talk.router.on_unreachable(leader, talk.now)

    assert OpenSession not in {kind for _, kind in talk.asks_whom(1.0)}
    talk.asks()
    (outcome,) = [found for token, found in talk.settled if token == "old"]
    assert isinstance(outcome, Unknown)


def test_an_old_session_is_not_used_while_a_read_is_on_its_way():
    """A clerk that only reads for an hour has a session that nobody used."""
    talk = Talk()
    leader = talk.open()
    talk.asks()
    talk.now += 1_900
    talk.question()
    talk.put("late")

    assert talk.asks_whom(0.01) == [(leader, OpenSession)]


def test_limits_hold_before_anything_is_sent():
    """As soon as a server has named them."""
    talk = Talk()
    asked, _ = talk.question()
    talk.hears(asked, welcome(1, asked)._replace(key_bytes_max=3, value_bytes_max=1))
    talk.get("long")
    talk.put("long")
    talk.put("k", value=b"12")
    talk.asks()

    assert talk.settled == [(name, Failed(ErrorCode.TOO_LARGE)) for name in ("long", "long", "k")]


def test_what_no_server_takes_ends_at_once_and_alone():
    """C1: it is not done; calls beside it leave as if it had not been made."""
    talk = Talk()
    leader = talk.open()
    talk.router.write("no amount", (4, b"k", "5", 0, None), 5.0)
    talk.router.read(LINEARIZABLE, ReadCall("no revision", (20, b"k", -1, None), 5.0))
    talk.put("k")

    assert talk.asks_whom() == [(leader, WriteRequest)]
    names = ("no amount", "no revision")
    assert talk.settled[1:] == [(name, Failed(ErrorCode.BAD_REQUEST)) for name in names]


def test_an_idle_clerk_acknowledges_within_a_second():
    """Then servers need not keep the results that have arrived; after that it says nothing."""
    talk = Talk()
    leader = talk.open_with_result()
    assert talk.router.due(talk.now) == talk.now + ACKNOWLEDGE_S <= talk.now + 1

    assert talk.asks(ACKNOWLEDGE_S - 0.01) == []
    assert talk.asks(0.01) == [(leader, WriteRequest(talk.session, 2, 3, ()))]
    talk.hears(leader, WriteResponse(talk.session, 2, 2, ()))

    assert talk.asks(1_000) == []
    assert talk.router.due(talk.now) == NEVER


def test_a_clerk_that_goes_on_reading_acknowledges_too():
    """It may read for days, and never write again."""
    talk = Talk()
    leader = talk.open_with_result()
    acknowledgements = []
    for _ in range(20):
        talk.get("k")
        for endpoint, request in talk.asks(0.1):
            if isinstance(request, ReadRequest):
                talk.hears(endpoint, ReadResponse(request.request_id, 1, 0, (b"v",)))
            else:
                acknowledgements.append((endpoint, request))

    assert acknowledgements == [(leader, WriteRequest(talk.session, 2, 3, ()))]


@pytest.mark.parametrize("reason", [ErrorCode.NOT_LEADER, ErrorCode.OVERLOADED])
def test_an_acknowledgement_that_is_refused_is_sent_again(reason):
    """The next leader keeps the results as well."""
    talk = Talk()
    leader = talk.open_with_result()
    talk.asks(ACKNOWLEDGE_S)
    talk.refused(leader, 2, reason, "b")

    assert talk.router.due(talk.now) <= talk.now + 2 * ACKNOWLEDGE_S
    assert WriteRequest(talk.session, 2, 3, ()) in [
        request for _ in range(20) for _, request in talk.asks(ACKNOWLEDGE_S / 10)
    ]


def test_a_busy_clerk_acknowledges_with_its_writes():
    """It has nothing to say for itself."""
    talk = Talk()
    leader = talk.open()
    for number in range(2, 10):
        talk.put("k")
        (_, writes), *_ = talk.asks(0.9)
        assert isinstance(writes, WriteRequest)
        assert writes.acknowledged_below == writes.first_sequence == number
        talk.wrote(leader, number)


def test_a_clerk_that_has_done_nothing_says_nothing():
    """Not even Hello."""
    talk = Talk()

    assert talk.asks() == []
    assert talk.router.due(0.0) == NEVER


def test_a_lost_question_of_a_watch_is_asked_again():
    """The server answers every Hello, and knows nothing of the read."""
    talk, asked_at = Talk(("a",)), []
    talk.router.read(WAIT, ReadCall("news", encode(changes(after=1).command), NEVER))

    while talk.now < 100:
        for _, request in talk.asks():
            if isinstance(request, Hello):
                talk.hears("a", welcome(request.request_id, "a"))
            elif isinstance(request, ReadRequest):
                asked_at.append(talk.now)
        talk.now = talk.router.due(talk.now)

    assert asked_at == [0, WATCH_LOST_S]


def test_stale_reads_stay_at_a_follower():
    """A backup relies on it to spare the leader."""
    talk = Talk(("follower",))
    talk.get("key", STALE)
    (_, hello), *_ = talk.asks()
    assert isinstance(hello, Hello)

    talk.hears("follower", welcome(hello.request_id, "leader"))

    assert talk.asks() == []
    talk.get("fresh")
    assert ("follower", Hello) in talk.asks_whom(), "other reads look for the leader again"
