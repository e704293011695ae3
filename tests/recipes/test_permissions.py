"""The permissions that recipes.md lists are enough for a restricted user, and all are needed."""

import threading
from contextlib import suppress

import pytest

from kvorum import Clerk, Cluster, PermissionDenied
from kvorum.jobs import Queue, Scheduler
from tests.client.conftest import operator_clerk
from tests.support.waiting import DEADLINE_S

pytestmark = pytest.mark.slow

NAME = "shop-recipe"


def take_lock(db: Clerk) -> None:
    with db.lock(NAME), db.semaphore(NAME, 2):
        pass


def lead(db: Clerk) -> None:
    with db.election(NAME, "first") as election:
        election.proclaim("second")


def read_holder(db: Clerk) -> None:
    db.lock(NAME).locked()
    db.election(NAME).leader()


def add_job(db: Clerk) -> None:
    Queue(db, NAME).put("job")


def add_job_with_id(db: Clerk) -> None:
    Queue(db, NAME).put("job", id="7")


def work(db: Clerk) -> None:
    queue = Queue(db, NAME)
    has_run = threading.Event()
    with queue.work(lambda _job: has_run.set(), background=True):
        queue.put("job")
        assert has_run.wait(DEADLINE_S)


def schedule(db: Clerk) -> None:
    scheduler = Scheduler(db, NAME)
    has_run = threading.Event()
    scheduler.every(0.1)(has_run.set)
    with scheduler:
        assert has_run.wait(DEADLINE_S)


USES = {take_lock, lead, read_holder, add_job, add_job_with_id, work, schedule}


@pytest.mark.parametrize(
    ("prefix", "permissions", "expected"),
    [
        ("shop/", ["read", "write"], set()),
        ("shop-", ["read", "write"], USES),
        (f"{NAME}//", ["read", "write"], USES),
        (f"{NAME}//", ["read"], {read_holder}),
        (f"{NAME}//", ["write"], {add_job}),
    ],
)
def test_a_role_allows_exactly_the_documented_uses(prefix, permissions, expected):
    with Cluster(nodes=1) as cluster, operator_clerk(cluster) as operator:
        for permission in permissions:
            operator.admin.grant_permission("shop", permission, prefix)
        operator.admin.add_user("shop", "secret", roles=["shop"])
        operator.admin.enable_auth()

        allowed = set()
        with Clerk(cluster.endpoints, timeout=DEADLINE_S, login=("shop", "secret")) as db:
            for use in USES:
                with suppress(PermissionDenied):
                    use(db)
                    allowed.add(use)

    assert allowed == expected
