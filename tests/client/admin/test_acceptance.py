"""What an administrative call raises if a request fails before or after its change is accepted."""

from functools import partial
from itertools import count

import pytest

from kvorum import Cluster, NotApplied, OutcomeUnknown, PermissionDenied, Unavailable
from kvorum.cli.kvorum.selection import select_existing
from kvorum.client import ErrorCode, Request
from kvorum.client._sync.link import _take_action, drive
from kvorum.client.admin import auth, region_admin
from kvorum.client.procedures import after_acceptance
from kvorum.client.spaces import drop_space
from kvorum.client.target import operator_target
from kvorum.cluster.handle import OperationError, Selector
from kvorum.cluster.operations.members import MemberChanges
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

_numbers = count()


@pytest.fixture(scope="module")
def cluster():
    with Cluster(nodes=2, timeout=DEADLINE_S) as cluster:
        yield cluster


@pytest.fixture
def db(cluster):
    with cluster.clerk(DEADLINE_S) as clerk:
        yield clerk


def new_space(db, replicas=1):
    name = f"space{next(_numbers)}"
    db.create_space(name, sharded=True, replicas=replicas)
    db.space(name).put("key", "value")
    (region,) = db.admin.regions(name)
    return name, region


def drop(db):
    name, _ = new_space(db)
    return partial(drop_space, name, None)


def split(db):
    name, _ = new_space(db)
    return partial(region_admin.split, name, "m", timeout=DEADLINE_S)


def merge(db):
    name, _ = new_space(db)
    db.admin.split_region(name, "m")
    left, right = db.admin.regions(name)
    return partial(region_admin.merge, left.id, right.id, timeout=DEADLINE_S)


def move(db):
    _, region = new_space(db)
    source = region.peers[0].node
    return partial(region_admin.move, region.id, source, 3 - source, timeout=DEADLINE_S)


def transfer(db):
    _, region = new_space(db, replicas=2)
    return partial(region_admin.transfer, region.id, 1, timeout=DEADLINE_S)


def delete_role(db):
    db.admin.add_role("role")
    return partial(auth.delete_role, "role")


@pytest.mark.parametrize("prepare", [drop, split, merge, move, transfer, delete_role])
def test_only_a_failure_before_the_acceptance_says_that_nothing_was_applied(db, prepare):
    def take(action, *, writes_allowed):
        is_write = isinstance(action, Request) and action.consistency is None
        if isinstance(action, Request) and (writes or (is_write and not writes_allowed)):
            raise Unavailable("no leader", code=ErrorCode.UNAVAILABLE)
        if is_write:
            writes.append(action)
        return _take_action(db._transport, action)

    procedure = prepare(db)
    writes: list[object] = []

    with pytest.raises(Unavailable):
        drive(procedure(), partial(take, writes_allowed=False))
    with pytest.raises(OutcomeUnknown, match=r"has accepted .* no leader"):
        drive(procedure(), partial(take, writes_allowed=True))


@pytest.mark.parametrize("code", [ErrorCode.SPACE_NOT_FOUND, ErrorCode.TOO_MANY_PEERS])
def test_a_refusal_that_ends_an_accepted_change_keeps_its_type(code):
    with pytest.raises(NotApplied), after_acceptance("the split", "look"):
        raise NotApplied(code.message, code=code)


@pytest.mark.parametrize(
    ("failure", "type_before", "advice"),
    [
        (Unavailable("timed out"), OperationError, "without a leader"),
        (PermissionDenied("no role allows it"), PermissionDenied, "no role allows it"),
    ],
)
def test_a_membership_change_that_fails_halfway_says_so_and_keeps_its_advice(
    cluster, failure, type_before, advice
):
    def fail(*, after_a_step):
        changes = MemberChanges(
            handle, operator_target(handle.config), print, print, force=False, timeout_s=DEADLINE_S
        )
        with changes.connected():
            if after_a_step:
                changes.add("node1", zone="a")
            raise failure

    base_port = int(cluster.endpoints[0].rpartition(":")[2]) - 1
    handle = select_existing(Selector(data=cluster.directory, nodes=2, base_port=base_port))

    with pytest.raises(type_before, match=advice):
        fail(after_a_step=False)
    with pytest.raises(OutcomeUnknown, match=f"{advice}.* already accepted a part"):
        fail(after_a_step=True)
