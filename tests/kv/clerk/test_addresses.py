"""Which endpoint a client uses for a node, if the advertised addresses do not lead there."""

from dataclasses import dataclass
from functools import partial
from random import Random

import pytest

from kvorum.kv.clerk.addresses import Origin
from kvorum.kv.clerk.admin import NodeRequest
from kvorum.kv.clerk.core import ClerkCore
from kvorum.kv.clerk.outcomes import Failed, Ok, Outcome
from kvorum.kv.clerk.reads import ReadCall
from kvorum.kv.commands import encode
from kvorum.kv.commands.command import Key
from kvorum.kv.commands.get import Get
from kvorum.messages.client import (
    LINEARIZABLE,
    STALE,
    VERSION,
    ClientReply,
    ClientRequest,
    Counters,
    CountersRequest,
    ErrorResponse,
    Hello,
    ListedMember,
    Login,
    LoginResponse,
    MemberList,
    MembersRequest,
    ReadRequest,
    ReadResponse,
    Welcome,
)
from kvorum.messages.errors import ErrorCode

NAMES = ("node1:7101", "node2:7102", "node3:7103")
LOOPBACK = ("127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103")
PUBLISHED = ("127.0.0.1:17101", "127.0.0.1:17102", "127.0.0.1:17103")
BALANCER = "balancer:7101"
REGION = 7
SECRET = "5ec2e7"
TIMEOUT_S, TURN_S = 5.0, 0.01
UNAVAILABLE = Failed(ErrorCode.UNAVAILABLE)


@dataclass
class FakeCluster:
    """Three nodes, whose answers say which cluster and node they are from."""

    advertised: tuple[str, ...]
    name: str = "remote"
    lineage: int = 1
    leader: int = 1
    region_leader: int = 3  # no other node has `REGION`

    def at(self, endpoints: tuple[str, ...]) -> dict[str, tuple[FakeCluster, int]]:
        return {endpoint: (self, node) for node, endpoint in enumerate(endpoints, 1)}

    @property
    def members(self) -> tuple[ListedMember, ...]:
        nodes = enumerate(self.advertised, 1)
        return tuple(ListedMember(node, "voter", "", client, "") for node, client in nodes)

    def answer(self, node: int, request: ClientRequest) -> ClientReply:
        identity = f"{self.name} {node}"
        if isinstance(request, MembersRequest):
            return MemberList(request.request_id, self.members)
        if isinstance(request, Login) and request.secret == SECRET:
            return LoginResponse(request.request_id, request.user, "")
        if isinstance(request, Login):
            return ErrorResponse(0, request.request_id, ErrorCode.INVALID_CREDENTIALS, "")
        if isinstance(request, CountersRequest):
            return Counters(request.request_id, ((identity, 1),))
        assert isinstance(request, (Hello, ReadRequest))
        leader = self.region_leader if request.region else self.leader
        hint = self.advertised[leader - 1]
        if request.region and node != leader:
            return ErrorResponse(0, request.request_id, ErrorCode.REGION_NOT_FOUND, hint)
        if isinstance(request, Hello):
            return Welcome(request.request_id, VERSION, "", node, hint, 500, 500, 1, self.lineage)
        if node != leader and request.consistency != STALE:
            return ErrorResponse(0, request.request_id, ErrorCode.NOT_LEADER, hint)
        return ReadResponse(request.request_id, 1, 0, (identity.encode(),))


class Client:
    """A core on a network where each endpoint leads to a node, or else refuses connections."""

    def __init__(self, endpoints, routes, origin=None, seed=1) -> None:
        self.now = 0.0
        self.routes = routes
        self.silent: set[str] = set()
        self.sent: list[tuple[str, type]] = []
        self.core = ClerkCore(endpoints, Random(seed), self.now, origin=origin)

    def get(self, consistency=LINEARIZABLE, region=0) -> str | Outcome:
        """Return who has served a read, or its failure."""
        call = ReadCall("call", encode(Get(Key(b"key"))), self.now + TIMEOUT_S)
        self.core.read(consistency, call, region)
        outcome = self._finish()
        return outcome.value.decode() if isinstance(outcome, Ok) else outcome

    def ask(self, address: str, secret: str = "") -> str | Outcome:
        """Return who has answered a request for one node, or its failure."""
        login = partial(Login, user="root", secret=secret) if secret else None
        request = NodeRequest[Counters](address, CountersRequest, login=login)
        self.core.request("call", request, self.now + TIMEOUT_S)
        outcome = self._finish()
        return outcome.value.counters[0][0] if isinstance(outcome, Ok) else outcome

    def disconnect(self, endpoint: str) -> None:
        del self.routes[endpoint]
        self.core.on_unreachable(endpoint, self.now)

    def sent_to(self, *endpoints: str) -> set[type]:
        return {kind for endpoint, kind in self.sent if endpoint in endpoints}

    def _finish(self) -> Outcome:
        while True:
            self.now += TURN_S
            messages, completed = self.core.turn(self.now)
            for endpoint, request in messages:
                self._deliver(endpoint, request)
            if completed:
                ((_, outcome),) = completed
                return outcome

    def _deliver(self, endpoint: str, request: ClientRequest) -> None:
        self.sent.append((endpoint, type(request)))
        if endpoint not in self.routes:
            self.core.on_unreachable(endpoint, self.now)
        elif endpoint not in self.silent:
            cluster, node = self.routes[endpoint]
            self.core.on_reply(endpoint, cluster.answer(node, request), self.now)


@pytest.fixture(params=range(5))
def seed(request) -> int:
    """Varies the endpoint at which a client starts."""
    return int(request.param)


@pytest.fixture
def hidden() -> FakeCluster:
    return FakeCluster(NAMES)


@pytest.fixture
def remote() -> FakeCluster:
    return FakeCluster(LOOPBACK)


@pytest.fixture
def local() -> FakeCluster:
    return FakeCluster(LOOPBACK, "local", lineage=2)


# Translation


def test_a_client_stays_at_the_given_endpoint_of_each_new_leader(hidden, seed):
    client = Client(PUBLISHED, hidden.at(PUBLISHED), seed=seed)
    for hidden.leader in (1, 2, 3):
        assert [client.get(), client.get()] == 2 * [f"remote {hidden.leader}"]
    client.get()
    client.sent.clear()

    client.get()

    assert client.sent == [(PUBLISHED[2], ReadRequest)]


def test_the_leader_of_a_region_is_translated(hidden, seed):
    client = Client(PUBLISHED, hidden.at(PUBLISHED), seed=seed)
    assert client.get(region=REGION) == "remote 3"
    hidden.region_leader = 2
    assert client.get(region=REGION) == "remote 2"
    assert client.core.session(REGION).endpoint == PUBLISHED[1]


def test_a_request_for_one_node_is_translated_even_as_the_first_call(hidden):
    client = Client(PUBLISHED, hidden.at(PUBLISHED))
    assert [client.ask(address) for address in NAMES] == ["remote 1", "remote 2", "remote 3"]


def test_an_address_is_translated_after_another_node_has_taken_it_over(hidden):
    client = Client(PUBLISHED, hidden.at(PUBLISHED))
    assert client.ask(NAMES[0]) == "remote 1"
    client.disconnect(PUBLISHED[0])
    hidden.advertised = ("gone:7101", *NAMES[1:], NAMES[0])
    client.routes[PUBLISHED[0]] = hidden, 4

    assert client.ask(NAMES[0]) == "remote 4"


def test_a_derived_client_starts_at_the_nodes_that_it_was_told(hidden, seed):
    client = Client(NAMES[1:], hidden.at(PUBLISHED), Origin(PUBLISHED), seed)
    assert client.get(STALE) in ("remote 2", "remote 3")
    assert ReadRequest not in client.sent_to(PUBLISHED[0])


def test_a_client_with_the_advertised_addresses_makes_no_search(hidden, seed):
    client = Client(NAMES, hidden.at(NAMES), seed=seed)
    for _ in range(2):  # before and after it has listed the members
        client.routes = hidden.at(NAMES)
        client.disconnect(NAMES[0])
        client.sent.clear()
        assert client.ask(NAMES[0]) == UNAVAILABLE
        assert set(client.sent) == {(NAMES[0], CountersRequest)}
        hidden.leader = 2
        assert client.get() == "remote 2"


def test_an_advertised_address_is_used_again_once_it_connects(hidden):
    client = Client([BALANCER], {BALANCER: (hidden, 1)})
    assert client.ask(NAMES[0]) == "remote 1"
    client.routes |= hidden.at(NAMES)
    client.core.addresses.on_connected(NAMES[0])
    client.sent.clear()

    assert client.ask(NAMES[0]) == "remote 1"
    assert client.sent == [(NAMES[0], CountersRequest)]


def test_a_translation_ends_with_its_connection(hidden):
    client = Client([BALANCER], {BALANCER: (hidden, 1)})
    assert client.ask(NAMES[0]) == "remote 1"
    assert client.core.addresses.translate(NAMES[0]) == BALANCER
    client.disconnect(BALANCER)
    assert client.core.addresses.translate(NAMES[0]) == NAMES[0]


def test_another_nodes_answer_is_discarded_after_an_unseen_reconnect(hidden):
    client = Client([BALANCER], {BALANCER: (hidden, 1)})
    assert client.ask(NAMES[0]) == "remote 1"
    client.routes[BALANCER] = hidden, 2

    assert client.ask(NAMES[0]) == UNAVAILABLE
    assert client.ask(NAMES[1]) == "remote 2"


def test_an_answer_is_discarded_if_the_hello_before_it_was_lost(hidden):
    client = Client([BALANCER], {BALANCER: (hidden, 1)})
    client.ask(NAMES[0])
    client.core.request("call", NodeRequest(NAMES[0], CountersRequest), client.now + TIMEOUT_S)
    (_, (_, request)), _ = client.core.turn(client.now)

    client.core.on_reply(BALANCER, hidden.answer(2, request), client.now)

    assert client.core.take_completed() == []


def test_a_redirect_to_the_sender_itself_ends_a_translation(hidden):
    """A node without the region sends no Welcome, which would name it."""
    client = Client([BALANCER], {BALANCER: (hidden, 3)})
    assert client.get(region=REGION) == "remote 3"
    client.routes = hidden.at(NAMES) | {BALANCER: (hidden, 2)}

    assert client.get(region=REGION) == "remote 3"


def test_each_attempt_of_a_request_logs_in_at_its_own_endpoint(hidden):
    client = Client([BALANCER], {BALANCER: (hidden, 1)})

    assert client.ask(NAMES[0], SECRET) == "remote 1"

    attempts = [each for each in client.sent if each[1] in (Login, CountersRequest)]
    assert attempts[:2] == [(NAMES[0], Login), (NAMES[0], CountersRequest)]
    assert attempts[-2:] == [(BALANCER, Login), (BALANCER, CountersRequest)]


def test_a_request_fails_with_the_error_of_its_login(hidden):
    client = Client(NAMES, hidden.at(NAMES))
    assert client.ask(NAMES[0], "bad") == Failed(ErrorCode.INVALID_CREDENTIALS)


@pytest.mark.parametrize(
    ("answers", "code"),
    [
        ([ErrorCode.PERMISSION_DENIED, ErrorCode.NOT_LEADER], ErrorCode.NOT_LEADER),
        ([ErrorCode.OK, ErrorCode.PERMISSION_DENIED], ErrorCode.PERMISSION_DENIED),
    ],
)
def test_a_denial_counts_only_after_the_login_has_succeeded(answers, code):
    core = ClerkCore(NAMES, Random(1), 0)
    login = partial(Login, user="ann", secret=SECRET)
    core.request("call", NodeRequest[Counters](NAMES[0], CountersRequest, login=login), TIMEOUT_S)
    messages, _ = core.turn(0)
    (request_id,) = (each.request_id for _, each in messages if isinstance(each, Login))

    for answer in answers:
        refusal = ErrorResponse(0, request_id, answer, "")
        core.on_reply(NAMES[0], refusal if answer else LoginResponse(request_id, "ann", ""), 0)

    assert core.take_completed() == [("call", Failed(code))]


# Confirmation


def test_another_cluster_at_a_learned_loopback_address_gets_only_hellos(remote, local, seed):
    client = Client(PUBLISHED, remote.at(PUBLISHED) | local.at(LOOPBACK), seed=seed)
    for remote.leader in (1, 2, 3):
        assert client.get() == f"remote {remote.leader}"
    assert client.get(region=REGION) == "remote 3"
    assert [client.ask(address) for address in LOOPBACK] == ["remote 1", "remote 2", "remote 3"]

    for endpoint in PUBLISHED:
        client.disconnect(endpoint)

    assert client.get() == client.ask(LOOPBACK[0]) == UNAVAILABLE
    assert client.sent_to(*LOOPBACK) == {Hello}


@pytest.mark.parametrize("is_tunnel_open", [True, False])
def test_a_derived_client_does_not_trust_the_address_at_which_it_starts(
    remote, local, is_tunnel_open
):
    routes = local.at(LOOPBACK) | (remote.at(PUBLISHED) if is_tunnel_open else {})
    client = Client(LOOPBACK[1:2], routes, Origin(PUBLISHED))
    assert client.get(STALE) == ("remote 2" if is_tunnel_open else UNAVAILABLE)
    assert client.sent_to(*LOOPBACK) == {Hello}


def test_a_learned_address_is_used_once_it_shows_the_right_lineage(remote):
    client = Client([BALANCER], remote.at(LOOPBACK) | {BALANCER: (remote, 2)})
    assert (client.get(), client.ask(LOOPBACK[2])) == ("remote 1", "remote 3")


def test_a_confirmation_ends_with_its_connection(remote, local):
    client = Client([BALANCER], remote.at(LOOPBACK) | {BALANCER: (remote, 2)})
    assert client.get() == "remote 1"
    client.disconnect(LOOPBACK[0])
    client.routes[LOOPBACK[0]] = local, 1

    assert client.get() == client.ask(LOOPBACK[0]) == UNAVAILABLE


def test_a_learned_address_that_never_answers_counts_as_failed(remote, local):
    client = Client(LOOPBACK[:1], remote.at(PUBLISHED) | local.at(LOOPBACK), Origin(PUBLISHED))
    client.silent.add(LOOPBACK[0])
    assert client.get() == "remote 1"


@pytest.mark.parametrize("given", [LOOPBACK[:1], LOOPBACK[:2], ["localhost:7101"]])
def test_a_local_client_follows_a_recovery_to_a_learned_address(local, given, seed):
    local.leader = 3
    client = Client(given, local.at(LOOPBACK) | {"localhost:7101": (local, 1)}, seed=seed)
    assert client.get() == "local 3"
    for endpoint in list(client.routes):
        client.disconnect(endpoint)
    client.routes[LOOPBACK[2]] = FakeCluster(LOOPBACK, "recovered", lineage=3, leader=3), 3

    assert client.get() == "recovered 3"


@pytest.mark.parametrize("given", [LOOPBACK[0], BALANCER])
def test_a_derived_client_works_after_the_given_endpoint_has_failed(local, given):
    parent = Client([given], {given: (local, 1)})
    parent.get(STALE)
    client = Client(LOOPBACK[1:2], {LOOPBACK[1]: (local, 2)}, parent.core.addresses.origin)
    assert client.get(STALE) == "local 2"


def test_an_address_that_the_application_names_may_be_another_clusters(hidden, local):
    client = Client(PUBLISHED, hidden.at(PUBLISHED) | local.at(LOOPBACK))
    client.get()
    assert client.ask(LOOPBACK[0]) == "local 1"


@pytest.mark.parametrize("is_same_cluster", [True, False])
def test_a_request_is_repeated_if_its_address_becomes_unconfirmed_before_the_answer(
    remote, local, is_same_cluster
):
    answering = remote if is_same_cluster else local
    client = Client(PUBLISHED, remote.at(PUBLISHED) | answering.at(LOOPBACK))
    client.core.request("call", NodeRequest(LOOPBACK[0], CountersRequest), TIMEOUT_S)
    ((_, request),), _ = client.core.turn(client.now)

    client.core.on_reply(PUBLISHED[1], remote.answer(2, Hello(1, VERSION)), client.now)
    assert LOOPBACK[0] in client.core.addresses.unconfirmed
    client.core.on_reply(LOOPBACK[0], answering.answer(1, request), client.now)

    outcome = client._finish()
    assert isinstance(outcome, Ok)
    assert outcome.value.counters == (("remote 1", 1),)


@pytest.mark.parametrize("source", ["listed", "remembered"])
def test_the_port_of_a_removed_member_shows_that_the_cluster_is_local(local, source):
    """A monitor sends no Hello, so its derived clients have no lineage to compare with."""
    given = LOOPBACK[:1]
    first, *others = local.members
    if source == "listed":
        origin = Origin(given, (first._replace(kind="removed"), *others))
    else:  # a node that has joined later may not know the removed member's address
        parent = Client(given, {}, Origin(given, local.members))
        origin = parent.core.addresses.origin._replace(members=tuple(others))

    client = Client(LOOPBACK[1:2], {LOOPBACK[1]: (local, 2)}, origin)

    assert client.get(STALE) == "local 2"
