"""TTLs and leases.

A timer cannot start before its request was sent, and an expiry cannot be seen before it happens. A
slow machine therefore only makes these checks more lenient.
"""

import math
from collections import defaultdict

from ..history import Operation, Version
from .findings import Findings, Rule
from .model import show
from .replay import Replay

ROUNDING_S = 0.005
"""The replicated clock counts whole milliseconds."""

OVERDUE_S = 20.0
"""A key is taken to never expire once it is this late, without a fault or an election."""


def check_expiry(replay: Replay, findings: Findings, calm_since: float) -> None:
    """Check each expiry. `calm_since` is the time of the last fault or election."""
    calls: dict[int, list[Operation]] = defaultdict(list)
    for operation in replay.operations:
        if operation.lease and operation.kind in {"grant", "keep alive", "revoke"}:
            calls[operation.lease].append(operation)
    ended: dict[int, int] = {}
    for deletion in replay.expiries:
        old = replay.store.get(deletion.key, deletion.revision - 1)
        witness = replay.sightings.first(deletion.revision, before=math.inf)
        assert witness  # at least the watch that has reached the horizon
        if old.lease:
            ended.setdefault(old.lease, deletion.revision)
            _check_lease_end(calls[old.lease], witness, findings)
        else:
            deadline, writer = replay.deadlines[old.value], replay.source(old.revision)
            _check_not_early(show(old), deadline, writer, witness, findings)
    for operation in replay.completed:
        if operation.lease in calls and not operation.succeeded:
            # A leader refuses a renewal once it has proposed the expiry, which may never commit.
            earlier = [each for each in calls[operation.lease] if each.start <= operation.end]
            _check_lease_end(earlier, operation, findings)
    for version in replay.store.log:
        if version.lease in calls or version.value in replay.deadlines:
            lease_calls = calls.get(version.lease, [])
            _check_gone(version, ended.get(version.lease), lease_calls, replay, findings)
            _check_not_overdue(version, lease_calls, calm_since, replay, findings)


def _check_lease_end(calls: list[Operation], witness: Operation, findings: Findings) -> None:
    """Check that a lease could have ended by the time that `witness` found it gone."""
    effective = [each for each in calls if each.succeeded and each.outcome != "not-applied"]
    is_revoked = any(each.kind == "revoke" and each.start <= witness.end for each in effective)
    renewals = [each for each in effective if each.is_ok and each.ttl]
    if renewals and renewals[-1].start > witness.end:
        message = f"lease {renewals[-1].lease} was renewed after it had ended"
        findings.fail(Rule.EXPIRY, message, renewals[-1], witness)
    elif renewals and not is_revoked:
        last = renewals[-1]
        _check_not_early(f"lease {last.lease}", last.start + last.ttl, last, witness, findings)


def _check_not_early(
    what: str, deadline: float, cause: Operation | None, witness: Operation, findings: Findings
) -> None:
    findings.count(Rule.EXPIRY)
    if witness.end < deadline - ROUNDING_S:
        message = f"{what} expired at least {1000 * (deadline - witness.end):.0f} ms early"
        findings.fail(Rule.EXPIRY, message, witness, cause)


def _check_gone(
    version: Version, end: int | None, calls: list[Operation], replay: Replay, findings: Findings
) -> None:
    """Check that a key did not outlive the revocation of its lease, or the lease's other keys."""
    revoke = next((each for each in calls if each.kind == "revoke" and each.is_ok), None)
    if revoke:
        end = min(end or revoke.revision, revoke.revision)
    if end and end <= replay.horizon:
        findings.count(Rule.EXPIRY)
        following = replay.store.following(version.key, version.revision)
        if not following or following.revision > end:
            message = f"{show(version)} outlived its lease, which had ended by revision {end}"
            proof = replay.source(version.revision), revoke or replay.source(end)
            findings.fail(Rule.EXPIRY, message, *proof)


def _check_not_overdue(
    version: Version, calls: list[Operation], calm_since: float, replay: Replay, findings: Findings
) -> None:
    writer = replay.writers.get(version.revision)
    if not (writer and writer.is_ok) or replay.store.following(version.key, version.revision):
        return
    findings.count(Rule.EXPIRY)
    ttl = max([each.ttl for each in writer.writes] + [each.ttl for each in calls])
    late = replay.horizon_time - max(calm_since, writer.end, *(each.end for each in calls)) - ttl
    if late > OVERDUE_S:
        message = f"{show(version)} still existed {late:.0f} s after it should have expired"
        findings.fail(Rule.EXPIRY, message, writer, replay.source(replay.horizon))
