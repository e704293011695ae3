"""The core and its sessions: in a seeded simulation, and driven message by message."""

import pytest

from kvorum.kv.clerk.admin import NodeRequest
from kvorum.kv.clerk.outcomes import NEVER, Failed, Ok, Unknown
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.clerk.session import MEMBERS_S
from kvorum.kv.clerk.writer import ACKNOWLEDGE_S, SESSION_BITS
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key, Value
from kvorum.kv.commands.get import Get
from kvorum.kv.commands.put import Put
from kvorum.kv.state import sessions
from kvorum.messages.client import (
    LINEARIZABLE,
    STALE,
    VALUE_BYTES_LIMIT,
    BatchResult,
    Busy,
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
    StatusRequest,
    WriteRequest,
    WriteResponse,
)
from kvorum.messages.errors import ErrorCode
from tests.kv.clerk.harness import BEFORE_MS, Harness, welcome
from tests.kv.clerk.simulation import Simulation, check


def heal_and_settle(simulation):
    """Run without faults until all calls complete, and then long enough for a late duplicate."""
    simulation.heal()
    quiet_steps = 0
    for _ in range(2_500):
        simulation.group.commit(100)
        simulation.step()
        quiet_steps += len(simulation.outcomes) == len(simulation.tokens)
        if quiet_steps == 300:
            break


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(60))
def test_no_outcome_is_wrong_under_random_faults(seed):
    """An acknowledged write ran exactly once and in order; a failed write never ran."""
    simulation = Simulation(seed)
    for step in range(600):
        simulation.inject_fault()
        if step < 400:
            for clerk in range(len(simulation.clerks)):
                if simulation.random.random() < 0.3:
                    simulation.write(clerk, simulation.random.choice((0.1, 1.0, 10.0)))
                if simulation.random.random() < 0.1:
                    simulation.read(clerk, simulation.random.choice((0.1, 1.0, 10.0)))
        simulation.step()
    heal_and_settle(simulation)

    for core in simulation.clerks:
        simulation.record(core.close())
    assert set(simulation.outcomes) == set(simulation.tokens)
    check(simulation)


@pytest.mark.exhaustive
@pytest.mark.parametrize("result_bytes_max", [500, sessions.RESULT_BYTES_MAX])
@pytest.mark.parametrize("seed", range(20))
def test_every_call_completes_once_the_faults_stop(seed, result_bytes_max, monkeypatch):
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX", result_bytes_max)
    simulation = Simulation(seed)
    for step in range(300):
        simulation.inject_fault()
        if step < 100:
            simulation.write(0, 1_000.0)
            simulation.read(1, 1_000.0)
        simulation.step()
    heal_and_settle(simulation)

    assert set(simulation.outcomes) == set(simulation.tokens)
    check(simulation)


def test_a_redirect_is_followed_at_once_and_its_address_is_remembered(client):
    server, request = client.send_read()
    client.receive(server, ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, "leader"))

    assert client.turn_types() == [("leader", Hello), ("leader", ReadRequest)]
    assert "leader" in client.core.endpoints


def test_a_busy_client_learns_the_current_members():
    """Every configured node may be replaced while the client is running."""
    client = Harness(("a",))
    client.get("k", timeout_s=60)
    server = [request for _, request in client.turn() if isinstance(request, MembersRequest)]
    members = ListedMember(1, "removed", "", "a", ""), ListedMember(4, "voter", "node4", "d", "")
    client.receive("a", MemberList(server[0].request_id, members))

    client.core.on_unreachable("a", client.now)

    assert {endpoint for endpoint, _ in client.turn(1.0)} == {"d"}
    later = [request for _ in range(60) for _, request in client.turn(MEMBERS_S / 50)]
    assert MembersRequest in map(type, later)


def test_the_members_that_one_region_reports_are_used_for_all_regions():
    """The sessions of idle regions, including the system region, do not ask for themselves."""
    client = Harness(("a",))
    idle = client.core.session(8)
    client.core.read(LINEARIZABLE, ReadCall("k", encode(Get(Key(b"k"))), 60.0), region=7)
    (request,) = (each for _, each in client.turn() if isinstance(each, MembersRequest))

    client.receive("a", MemberList(request.request_id, (ListedMember(4, "voter", "", "d", ""),)))

    assert idle.endpoints == client.core.endpoints == ("a", "d")


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_region_asks_for_the_members_unless_another_has_just_received_them(is_answered):
    client = Harness(("a",))
    client.core.session(8)
    client.core.read(LINEARIZABLE, ReadCall("k", encode(Get(Key(b"k"))), 60.0), region=7)
    (request,) = (each for _, each in client.turn() if isinstance(each, MembersRequest))
    if is_answered:
        members = (ListedMember(1, "voter", "", "a", ""),)
        client.receive("a", MemberList(request.request_id, members))

    client.core.read(LINEARIZABLE, ReadCall("l", encode(Get(Key(b"l"))), 60.0), region=8)

    has_asked = ("a", MembersRequest) in client.turn_types()
    assert has_asked != is_answered


def test_a_redirect_loop_is_slowed_down():
    client = Harness(("a", "b"))
    endpoint, request = client.send_read()
    rounds = 0
    while rounds < 20:
        rounds += 1
        other = "b" if endpoint == "a" else "a"
        client.receive(endpoint, ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, other))
        requests = client.turn()
        if not requests:
            break
        endpoint, resent = requests[-1]
        assert isinstance(resent, ReadRequest)
        request = resent

    assert rounds <= 5
    assert client.turn(0.02)


def test_a_burst_of_errors_causes_only_one_resend(client):
    server, opening = client.opening("w")
    sent: list[tuple[str, ClientRequest]] = [(server, opening)]
    for number in range(10):
        client.get(f"r{number}")
        sent += client.turn()
    resent = []
    for _, request in sent:
        assert isinstance(request, OpenSession | ReadRequest)
        client.receive(server, ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, server))
        resent += client.turn_types()

    assert resent == [(server, Hello), (server, OpenSession), (server, ReadRequest)]


def test_errors_for_writes_that_were_already_resent_are_ignored(client, leader):
    for name in ("a", "b", "c", "d"):
        client.put(name)
        client.turn()
    resent = []
    for number in (2, 3, 4, 5):
        client.refuse(leader, number, ErrorCode.NOT_LEADER, leader)
        resent += client.turn_types()
    assert resent == [(leader, Hello), (leader, WriteRequest)]

    client.refuse(leader, 2, ErrorCode.LEADERSHIP_LOST, "other")
    assert client.turn_types() == [("other", Hello), ("other", WriteRequest)]


def test_open_session_is_retried_with_the_same_session_id(client):
    server, opening = client.opening("k")
    client.core.on_unreachable(server, client.now)
    other_server, second = client.turn(0.02)[-1]
    assert isinstance(second, OpenSession) and other_server != server
    assert (second.session, second.before_ms) == (opening.session, BEFORE_MS)
    client.receive(server, SessionOpened(opening.request_id, opening.session))

    assert client.turn_types() == [(other_server, WriteRequest)]
    client.receive(other_server, SessionOpened(second.request_id, second.session))
    client.put("k2")
    ((_, writes),) = client.turn()
    assert isinstance(writes, WriteRequest)
    assert (writes.session, writes.first_sequence) == (opening.session, 2)


def test_session_ids_cannot_be_guessed():
    """A client that knew one could write in another client's name."""
    numbers = [Harness(seed=seed).opening("k")[1].session for seed in range(200)]

    assert len(set(numbers)) == 200
    assert max(numbers).bit_length() == SESSION_BITS
    for bit in range(SESSION_BITS):
        assert 50 < sum(number >> bit & 1 for number in numbers) < 150, "every bit is random"


def test_a_late_open_session_is_retried_with_a_new_deadline(client):
    server, opening = client.opening("k")
    client.receive(server, ErrorResponse(0, opening.request_id, ErrorCode.SESSION_EXPIRED, ""))

    ((_, hello),) = client.turn()
    assert isinstance(hello, Hello)
    client.receive(server, welcome(hello.request_id, server, before_ms=2 * BEFORE_MS))
    ((_, resent),) = client.turn()
    assert isinstance(resent, OpenSession) and resent.before_ms == 2 * BEFORE_MS


def test_a_resent_write_gets_the_result_of_its_only_execution(client, leader):
    client.put("k")
    client.turn()
    client.core.on_unreachable(leader, client.now)
    other_server, resent = client.turn(0.02)[-1]
    assert isinstance(resent, WriteRequest) and resent.first_sequence == 2

    client.executed(other_server, 2, BatchResult(2, 17, ()), revision=99)
    client.executed(leader, 2, BatchResult(2, 17, ()), revision=17)
    client.turn()

    assert client.completed == [("first", Ok(1, 1)), ("k", Ok(17, 17))]
    assert client.core.revision == 99


def test_a_welcome_from_before_the_last_switch_is_ignored(client):
    client.get("k")
    (server, hello), (_, request) = client.turn()
    assert isinstance(hello, Hello) and isinstance(request, ReadRequest)
    for endpoint, leader_hint in ((server, "leader"), ("leader", server)):
        client.receive(
            endpoint, ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, leader_hint)
        )
        request = client.turn()[-1][1]
        assert isinstance(request, ReadRequest)
    client.receive(server, welcome(hello.request_id, "leader"))

    assert client.turn() == []


def other_than(server: str, sent: list[tuple[str, ClientRequest]]) -> str:
    return next(endpoint for endpoint, _ in sent if endpoint != server)


def test_a_silent_server_is_abandoned_and_avoided_once_another_knows_no_leader(client):
    server, _ = client.send_read()

    searched = client.turn_types(0.3)
    assert (server, Hello) in searched and len(searched) == 2
    assert client.turn(0.1) == []
    other = other_than(server, client.turn(0.25))
    client.receive(other, welcome(1, ""))
    assert client.turn_types() == [(other, Hello), (other, ReadRequest)]
    client.core.on_unreachable(other, client.now)
    third = client.turn_types(0.02)
    assert {server, other, third[0][0]} == {"a", "b", "c"}


@pytest.mark.parametrize("others_respond", [True, False])
def test_a_silent_leader_is_neither_left_nor_sent_the_request_again(client, others_respond):
    leader, request = client.send_read()
    for _ in range(40):
        for endpoint, message in client.turn(0.1):
            assert isinstance(message, Hello)
            if others_respond and endpoint != leader:
                client.receive(endpoint, welcome(message.request_id, leader))

    client.receive(leader, ReadResponse(request.request_id, 1, 0, (b"late",)))

    assert client.turn() == []
    assert client.completed == [("k", Ok(b"late", 1))]


def test_a_stale_read_does_not_wait_for_a_silent_leader(client):
    client.get("k", STALE)
    leader = client.turn()[0][0]
    other = other_than(leader, client.turn(0.65))
    client.receive(other, welcome(1, leader))

    assert (other, ReadRequest) in client.turn_types()


def test_a_response_that_a_newer_one_has_overtaken_is_retried_at_the_same_server(client, leader):
    _, request = client.send_read()
    client.executed(leader, 1, revision=50)
    client.receive(leader, ReadResponse(request.request_id, 49, 0, (b"old",)))

    assert client.turn_types() == [(leader, ReadRequest)]


def test_a_server_is_not_blamed_for_the_silence_of_the_previous_one(client):
    slow = client.open()
    client.put("late")
    client.turn()
    client.receive(other_than(slow, client.turn(0.65)), welcome(1, ""))
    assert client.turn_types()[0][1] is Hello
    client.turn(1.25)  # that server is silent too
    client.receive(slow, welcome(1, ""))
    current = client.core.session().endpoint
    client.executed(slow, 2)
    client.turn(60)

    client.put("next")

    assert (current, WriteRequest) in client.turn_types()


def test_running_out_of_descriptors_is_fatal_only_for_the_current_server(client):
    server, _ = client.send_read()
    (other, *_) = [endpoint for endpoint, _ in client.turn_types(0.3) if endpoint != server]

    client.core.on_no_descriptor(other, client.now)
    client.turn()
    assert client.completed == []

    client.core.on_no_descriptor(server, client.now)
    client.turn()
    assert [outcome for _, outcome in client.completed] == [Failed(ErrorCode.NO_DESCRIPTOR)]


def test_another_server_can_name_the_new_leader_while_the_current_one_hangs(client):
    server, _ = client.send_read()
    other = next(endpoint for endpoint, _ in client.turn(0.3) if endpoint != server)
    client.receive(other, welcome(1, other))

    assert client.turn_types() == [(other, Hello), (other, ReadRequest)]


def test_an_overloaded_server_gets_exponential_backoff(client, leader):
    client.put("k")
    waits = []
    for _ in range(8):
        refused_at = client.now
        while not (requests := client.turn()):
            client.now = client.core.due(client.now)
        waits.append(client.now - refused_at)
        assert [type(request) for _, request in requests] == [WriteRequest]
        client.refuse(leader, 2, ErrorCode.OVERLOADED)

    assert waits[0] == 0
    assert waits[1] < 0.006 < waits[4] < 0.05 < waits[7] <= 0.2
    client.now += 10
    client.turn()
    assert client.completed[-1] == ("k", Failed(ErrorCode.OVERLOADED))


def test_lost_results_that_fill_the_session_are_fetched_again(client, leader):
    client.put("executed")
    client.put("next")
    client.turn()

    client.refuse(leader, 3, ErrorCode.UNACKNOWLEDGED)
    ((_, resent),) = client.turn(0.2)

    assert isinstance(resent, WriteRequest)
    assert resent.first_sequence == 2


def test_reads_with_oversized_responses_are_retried_in_smaller_batches(client):
    for number in range(16):
        client.get(f"k{number}")
    server, request = client.turn()[-1]
    assert isinstance(request, ReadRequest)
    lengths = []
    for _ in range(5):
        client.receive(server, ErrorResponse(0, request.request_id, ErrorCode.TOO_LARGE, server))
        _, request = client.turn()[-1]
        assert isinstance(request, ReadRequest)
        lengths.append(len(request.operations))
    assert lengths == [16, 16, 8, 4, 2]  # the window starts at 64 and is halved each time

    client.receive(server, ReadResponse(request.request_id, 9, 0, (b"v",)))
    client.receive(
        server, ReadResponse(request.request_id, 9, 1, (b"v",) * (len(request.operations) - 1))
    )
    _, later = client.turn()[-1]
    assert isinstance(later, ReadRequest)
    assert len(later.operations) == 2 * len(request.operations)


def test_a_full_disk_fails_writes_at_once_but_not_reads(client, leader):
    client.put("k")
    client.turn()
    client.refuse(leader, 2, ErrorCode.DISK_FULL)
    client.get("k")

    assert client.turn_types() == [(leader, ReadRequest)]
    assert client.completed == [("first", Ok(1, 1)), ("k", Failed(ErrorCode.DISK_FULL))]
    client.put("k2")
    assert client.turn_types(0.01) == [(leader, WriteRequest)]
    results = (Result(8, ErrorCode.OK, None), Result(9, ErrorCode.OK, None))
    client.executed(leader, 3, BatchResult(3, 9, results))
    client.turn()
    assert client.completed[2:] == [("k2", Ok(9, 9))]


def test_a_full_disk_fails_the_write_that_would_open_the_session(client):
    server, opening = client.opening("k")
    client.receive(server, ErrorResponse(0, opening.request_id, ErrorCode.DISK_FULL, ""))
    client.turn()

    assert client.completed == [("k", Failed(ErrorCode.DISK_FULL))]


@pytest.mark.parametrize("code", [ErrorCode.TOO_LARGE, ErrorCode.UNSUPPORTED])
def test_a_permanently_refused_write_becomes_a_noop_and_does_not_block_others(client, leader, code):
    for name in ("a", "b", "c"):
        client.put(name)
    client.turn()
    client.refuse(leader, 3, code)

    ((_, resent),) = client.turn()
    assert isinstance(resent, WriteRequest)
    assert [number for number, *_ in resent.operations] == [1, 0, 1]
    assert client.completed[-1] == ("b", Failed(code))


def test_repeated_out_of_order_errors_cause_only_one_resend(client, leader):
    for name in ("a", "b", "c"):
        client.put(name)
        client.turn()
    for _ in range(2):
        client.refuse(leader, 2, ErrorCode.OUT_OF_ORDER)

    ((_, resent),) = client.turn()
    assert isinstance(resent, WriteRequest)
    assert (resent.first_sequence, len(resent.operations)) == (2, 3)
    client.refuse(leader, 2, ErrorCode.OUT_OF_ORDER)
    assert client.turn() == []


def test_a_version_mismatch_fails_every_call(client):
    client.put("k")
    client.get("k")
    (server, hello), *_ = client.turn()
    assert isinstance(hello, Hello)
    client.receive(server, ErrorResponse(0, hello.request_id, ErrorCode.BAD_VERSION, ""))
    client.turn()

    assert {outcome for _, outcome in client.completed} == {Failed(ErrorCode.BAD_VERSION)}
    assert len(client.completed) == 2


def test_a_response_older_than_one_already_seen_is_retried_elsewhere(client, leader):
    client.executed(leader, 1, revision=50)
    server, request = client.send_read()
    client.receive(server, ReadResponse(request.request_id, 49, 0, (b"old",)))

    other_server, resent = client.turn(0.02)[-1]
    assert isinstance(resent, ReadRequest)
    assert other_server != server and resent.request_id != request.request_id


def wait_until_left(client: Harness) -> float:
    """Return how long the client stays with a silent server, while another knows no leader."""
    no_leader = welcome(1, "")._replace(value_bytes_max=VALUE_BYTES_LIMIT)
    server, began_at = client.core.session().endpoint, client.now
    while client.core.session().endpoint == server:
        assert client.now < began_at + 30
        client.turn(0.125)
        client.receive("a" if server != "a" else "b", no_leader)
    client.turn()
    return client.now - began_at


def test_a_server_may_be_silent_for_as_long_as_a_large_upload_takes(client):
    server = client.open()
    client.receive(server, welcome(1, server)._replace(value_bytes_max=VALUE_BYTES_LIMIT))
    client.put("large", timeout_s=99, value=bytes(VALUE_BYTES_LIMIT))
    client.turn()

    assert 4 < wait_until_left(client) < 5


def test_each_silent_server_gives_the_next_one_more_time_until_a_result_arrives(client):
    client.open()
    client.put("first", timeout_s=99)
    client.turn()
    assert [wait_until_left(client) for _ in range(3)] == [0.625, 1.25, 2.5]

    client.executed(client.core.session().endpoint, 2)
    client.put("second")
    client.turn()
    assert wait_until_left(client) == 0.625


def test_an_idle_session_is_replaced_before_it_expires(client, leader):
    client.now += 1_700
    client.put("late")

    assert client.turn_types()[0] == (leader, WriteRequest)
    client.executed(leader, 2)
    client.turn()
    client.now += 1_900
    client.put("later")
    assert client.turn_types()[0] == (leader, OpenSession)


def test_a_write_in_doubt_is_unknown_after_its_session_expires(client, leader):
    client.put("old", timeout_s=9_000)
    client.turn()
    client.now += 1_900
    client.core.on_unreachable(leader, client.now)

    assert OpenSession not in {kind for _, kind in client.turn_types(1.0)}
    client.turn()
    (outcome,) = [matches for token, matches in client.completed if token == "old"]
    assert isinstance(outcome, Unknown)


def test_reads_do_not_keep_a_session_fresh(client, leader):
    client.turn()
    client.now += 1_900
    client.send_read()
    client.put("late")

    assert client.turn_types(0.01) == [(leader, OpenSession)]


def test_size_limits_are_enforced_before_sending(client):
    server, _ = client.send_read()
    client.receive(server, welcome(1, server)._replace(key_bytes_max=3, value_bytes_max=1))
    client.get("long")
    client.put("long")
    client.put("k", value=b"12")
    client.turn()

    assert client.completed == [
        (name, Failed(ErrorCode.TOO_LARGE)) for name in ("long", "long", "k")
    ]


def test_an_invalid_operation_fails_at_once_and_alone(client, leader):
    client.core.write("no amount", (4, b"k", "5", 0, None), 5.0)
    client.core.read(LINEARIZABLE, ReadCall("no revision", (20, b"k", -1, None), 5.0))
    client.put("k")

    assert client.turn_types() == [(leader, WriteRequest)]
    names = ("no amount", "no revision")
    assert client.completed[1:] == [(name, Failed(ErrorCode.BAD_REQUEST)) for name in names]


def test_an_idle_client_acknowledges_results_within_a_second(client):
    leader = client.open_with_result()
    assert client.core.due(client.now) == client.now + ACKNOWLEDGE_S <= client.now + 1

    assert client.turn(ACKNOWLEDGE_S - 0.01) == []
    assert client.turn(0.01) == [(leader, WriteRequest(client.session, 2, 3, ()))]
    client.receive(leader, WriteResponse(client.session, 2, 2, ()))

    assert client.turn(1_000) == []
    assert client.core.due(client.now) == NEVER


def test_a_client_that_only_reads_still_acknowledges_results(client):
    leader = client.open_with_result()
    acknowledgements = []
    for _ in range(20):
        client.get("k")
        for endpoint, request in client.turn(0.1):
            if isinstance(request, ReadRequest):
                client.receive(endpoint, ReadResponse(request.request_id, 1, 0, (b"v",)))
            else:
                acknowledgements.append((endpoint, request))

    assert acknowledgements == [(leader, WriteRequest(client.session, 2, 3, ()))]


@pytest.mark.parametrize("code", [ErrorCode.NOT_LEADER, ErrorCode.OVERLOADED])
def test_a_refused_acknowledgement_is_resent(client, code):
    leader = client.open_with_result()
    client.turn(ACKNOWLEDGE_S)
    client.refuse(leader, 2, code, "b")

    assert client.core.due(client.now) <= client.now + 2 * ACKNOWLEDGE_S
    assert WriteRequest(client.session, 2, 3, ()) in [
        request for _ in range(20) for _, request in client.turn(ACKNOWLEDGE_S / 10)
    ]


def test_a_busy_client_acknowledges_with_its_next_write(client, leader):
    for number in range(2, 10):
        client.put("k")
        (_, writes), *_ = client.turn(0.9)
        assert isinstance(writes, WriteRequest)
        assert writes.acknowledged_below == writes.first_sequence == number
        client.executed(leader, number)


def test_a_client_without_calls_sends_nothing(client):
    assert client.turn() == []
    assert client.core.due(0.0) == NEVER


def test_stale_reads_stay_at_a_follower():
    """Backups rely on this to keep load off the leader."""
    client = Harness(("follower",))
    client.get("key", STALE)
    (_, hello), *_ = client.turn()
    assert isinstance(hello, Hello)

    client.receive("follower", welcome(hello.request_id, "leader"))

    assert client.turn() == []
    client.get("fresh")
    assert ("follower", Hello) in client.turn_types(), "other reads need the leader"


def test_each_region_has_its_own_leader_session_and_revision():
    client = Harness(("a",))
    get = encode(Get(Key(b"k")))
    client.core.read(LINEARIZABLE, ReadCall("system", get, 5.0))
    client.core.read(LINEARIZABLE, ReadCall("other", get, 5.0), region=7)
    reads = {read.region: read for _, read in client.turn() if isinstance(read, ReadRequest)}

    client.receive("a", ErrorResponse(0, reads[7].request_id, ErrorCode.NOT_LEADER, "b"))
    client.receive("a", ReadResponse(reads[0].request_id, 50, 0, (b"0",)))
    (_, hello), (server, resent) = client.turn()
    assert isinstance(hello, Hello) and isinstance(resent, ReadRequest)
    assert (server, hello.region, resent.region) == ("b", 7, 7)
    client.receive("b", ReadResponse(resent.request_id, 3, 0, (b"7",)))
    client.receive("b", welcome(hello.request_id, "b"))
    client.core.write("write", encode(Put(Key(b"k"), Value(b"v"))), 5.0, region=7)
    ((_, opening),) = client.turn()
    assert isinstance(opening, OpenSession) and opening.region == 7
    client.receive("b", SessionOpened(opening.request_id, opening.session))
    ((server, write),) = client.turn()
    assert isinstance(write, WriteRequest) and (server, write.region) == ("b", 7)
    client.receive("b", WriteResponse(opening.session, 1, 4, (BatchResult(1, 4, ()),)))
    client.turn()

    assert client.completed == [
        ("system", Ok(b"0", 50)),
        ("other", Ok(b"7", 3)),
        ("write", Ok(4, 4)),
    ]
    assert (client.core.revision, client.core.session().endpoint) == (50, "a")


def test_a_request_for_one_node_is_retried_there_until_its_deadline(client):
    client.core.request("status", NodeRequest("c", StatusRequest), 1.0)
    assert client.turn_types() == [("c", StatusRequest)]
    client.core.on_unreachable("c", client.now)
    assert client.turn() == []
    assert client.turn_types(0.1) == [("c", StatusRequest)]
    client.turn(1.0)

    assert client.completed == [("status", Failed(ErrorCode.UNAVAILABLE))]
    assert client.core.take_unresponsive() == {"c"}


def test_a_busy_server_restarts_only_the_timeouts_that_allow_it(client):
    leader, put, get = client.open(), Put(Key(b"k"), Value(b"v")), Get(Key(b"k"))
    client.completed.clear()
    client.core.write("patient write", encode(put), 1.0, idle_timeout_s=1.0)
    client.core.read(LINEARIZABLE, ReadCall("patient read", encode(get), 1.0, idle_timeout_s=1.0))
    client.put("write", timeout_s=1.0)
    client.get("read", timeout_s=1.0)
    client.turn()

    for _ in range(20):
        client.receive(leader, Busy(0, 0))
        assert WriteRequest not in [kind for _, kind in client.turn_types(0.25)]

    assert sorted(str(token) for token, _ in client.completed) == ["read", "write"]
    client.turn(0.75)
    assert len(client.completed) == 4


def test_an_idle_session_learns_the_result_of_a_write_that_timed_out():
    client, region = Harness(), 7

    def write(name):
        operation = encode(Put(Key(name.encode()), Value(b"v")))
        client.core.write(name, operation, client.now + 0.1, region)
        return client.turn()

    ((endpoint, hello),) = write("late")
    client.receive(endpoint, welcome(hello.request_id, endpoint))
    ((_, opening),) = client.turn()
    assert isinstance(opening, OpenSession)
    client.session = opening.session
    client.receive(endpoint, SessionOpened(opening.request_id, opening.session))
    client.turn()
    client.turn(0.2)
    client.executed(endpoint, 1)

    ((_, request),) = write("next")
    client.refuse(endpoint, request.first_sequence, ErrorCode.REGION_GONE)
    client.turn()

    assert client.completed[-1] == ("next", Failed(ErrorCode.REGION_GONE))  # so it can be rerouted


@pytest.mark.parametrize(("lineage", "is_believed"), [(7, False), (8, True)])
def test_a_clerk_does_not_go_back_to_an_old_copy_but_follows_a_restore(lineage, is_believed):
    harness = Harness(("a",))
    harness.get("k")
    hello, read, *_ = (request.request_id for _, request in harness.turn())  # type: ignore[union-attr]
    harness.receive("b", welcome(hello, "")._replace(lineage=7, nodes=3))

    harness.receive("a", welcome(hello, "a")._replace(lineage=lineage, nodes=1, is_only_voter=1))
    harness.receive("a", ReadResponse(read, 9, 0, (b"v",)))

    harness.turn()
    assert bool(harness.completed) is is_believed
