"""A bug outside the replicated state costs a request, and the server and the clerk go on."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import Mock, patch

import pytest

from kvorum import ErrorCode, InternalError, OutcomeUnknown, PermissionDenied
from kvorum.host.internal_errors import InternalErrorLog
from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.requests import read_changes
from kvorum.kv.clerk.outcomes import Failed
from kvorum.kv.commands import regions
from kvorum.kv.commands.backups import SkipIds
from kvorum.kv.commands.command import Signed
from kvorum.kv.commands.transaction import Transaction
from kvorum.kv.commands.two_phase import Decide, RegionIds
from kvorum.kv.region.hash_check import StateMismatch
from tests.kv.direct import SERVER, DirectCluster


@contextmanager
def planted(target: str, error: type[Exception] = ZeroDivisionError) -> Iterator[Mock]:
    with patch(f"kvorum.kv.{target}", side_effect=error) as bug:
        yield bug


@pytest.fixture
def cluster():
    created = DirectCluster()
    created.node.server.containment._report = Mock()
    created.fill(20)
    return created


def assert_holds_nothing(cluster):
    shared = cluster.node.server.budgets
    budgets = shared.writes, shared.jobs, shared.watches
    cluster.run_until(lambda: not any(budget.total for budget in budgets))


@pytest.mark.parametrize(
    ("target", "call"),
    [
        ("server.admin.AdminService._welcome", op.put("k", "v")),
        ("server.admission.Admission.admit_open", op.put("k", "v")),
        ("server.admission.Admission.admit_read", op.get("k")),
        ("commands.get.Get.apply", op.get("k")),
        ("region.reads.Reads._respond", op.count()),
        ("region.renewals.Renewals._renew", op.keep_alive(1)),
    ],
)
def test_a_request_fails_once_and_the_next_succeeds(cluster, target, call):
    with planted(target) as bug, pytest.raises(InternalError):
        cluster.call(call, "new")

    assert bug.call_count == cluster.node.server.containment.count == 1
    assert_holds_nothing(cluster)
    cluster.call(call, "new")


def test_a_batch_of_writes_fails_together_and_leaves_no_gap(cluster):
    with planted("server.admission.Admission._check_write") as bug:
        calls = [cluster.submit(op.increment("n")) for _ in range(3)]
        cluster.run_until(lambda: all(call.outcome for call in calls))

    assert bug.call_count == 1
    assert {call.outcome for call in calls} == {Failed(ErrorCode.INTERNAL)}
    assert cluster.call(op.increment("n")) == 1


def test_the_outcome_is_unknown_if_only_a_retry_hits_the_bug(cluster):
    core = cluster.cores["main"]
    call = cluster.submit(op.increment("n"))
    with patch.object(core, "on_reply") as lost:
        cluster.run_until(lambda: lost.called)
    core.on_unreachable(SERVER, cluster.node.now_ms / 1000)

    with planted("server.admission.Admission._check_write"), pytest.raises(OutcomeUnknown):
        cluster.wait(call)

    assert cluster.call(op.increment("n")) == 2


@pytest.mark.parametrize(
    ("target", "spares_others"),
    [
        ("commands.watch.Changes.apply", True),
        ("region.range_index.RangeIndex.add", True),
        ("region.range_index.RangeIndex.remove", False),
        ("region.watch_pages.MessageBuilder.build", False),
    ],
)
def test_a_watch_fails_instead_of_missing_events(cluster, target, spares_others):
    def watch(key):
        return cluster.watch(read_changes(key, key + b"\0", cluster.node.machine.revision))

    affected, other = watch(b"a"), watch(b"b")
    cluster.call(op.get("a"))

    with planted(target):
        cluster.call(op.put("a", "1"))
        cluster.run_until(lambda: affected.outcome)

    assert affected.outcome == Failed(ErrorCode.INTERNAL)
    if not spares_others:
        assert other.outcome == affected.outcome
        assert_holds_nothing(cluster)
        other = watch(b"b")
    assert cluster.call(op.put("b", "1")) == cluster.next_revision(other)
    assert cluster.node.region.watches.count == 1


@pytest.mark.parametrize(
    ("target", "error", "call"),
    [
        ("region.proposals.Proposals.add", ZeroDivisionError, op.delete("k")),
        ("commands.delete.Delete.apply", ZeroDivisionError, op.delete("k")),
        ("commands.get.Get.apply", StateMismatch, op.get("k")),
    ],
)
def test_queueing_applying_and_damage_are_not_contained(cluster, target, error, call):
    with planted(target, error), pytest.raises(error):
        cluster.call(call)


@pytest.mark.parametrize("target", ["audit.trail.describe_executed", "audit.trail.actor_of"])
def test_a_change_is_applied_although_its_audit_record_is_lost(cluster, target):
    server = cluster.node.server
    with planted(target):
        assert cluster.call(op.create_space("new"))

    assert server.audit.lost == server.containment.count == 1
    assert not cluster.call(op.create_space("new"))


def test_the_servers_of_tests_and_simulations_contain_nothing():
    with planted("commands.get.Get.apply"), pytest.raises(ZeroDivisionError):
        DirectCluster().call(op.get("k"))


def test_a_recurring_bug_is_logged_once_and_without_its_key(internal_errors):
    events = Mock()
    log = InternalErrorLog(events)
    for key in ("secret1", "secret2"):
        with pytest.raises(KeyError) as raised:
            dict[str, str]().pop(key)
        log.report("read", raised.value)
    internal_errors.unlink()

    (event,) = map(str, events.event.call_args_list)
    assert "pop(key)" in event and "KeyError" in event and "secret" not in event


@pytest.mark.parametrize(
    "command",
    [
        SkipIds(2**53),
        regions.StartMerge(1, 0, 2, 0, Signed(0), Signed(2**63 - 1)),
        regions.AdvanceRegion(1, 0, 3),
        regions.DropRegion(1),
        regions.DropPeer(1, 1),
        regions.MovePeer(1, 5, 1, 1),
        regions.MovePeer(1, 0, 1, 0),
        regions.RecoverRegion(1, 1, skip=2**53),
    ],
    ids=repr,
)
def test_a_command_of_the_nodes_never_enters_the_log_from_a_client(cluster, command):
    nested = Transaction((), (Transaction((), (), (command,)),), ())
    for each in (command, nested, Decide(1, RegionIds(()), 0, (), nested)):
        with pytest.raises(PermissionDenied):
            cluster.call(op.Request(each))


WITHOUT_DESCRIPTORS = """
import os, resource
from kvorum.host.internal_errors import InternalErrorLog
from kvorum.host.logging import EventLog

log = InternalErrorLog(EventLog("node1", "info", "text"))
resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
try:
    os.open(os.devnull, os.O_RDONLY)
except OSError as error:
    log.report("read", error)
"""


def test_a_bug_is_logged_without_a_free_descriptor():
    """This needs a new process, because pytest has imported everything that a traceback needs."""
    command = [sys.executable, "-c", WITHOUT_DESCRIPTORS]
    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stderr
    assert "internal error boundary=read trace=Traceback" in result.stderr
    assert result.stderr.endswith("OSError\n")
