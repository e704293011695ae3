"""The lock, the semaphore, the queue and the scheduler.

The rules do not know how recipes name their keys. They assume only that a holder has a key on its
lease, and that a waiting job is the value of a key.
"""

from collections import defaultdict
from itertools import pairwise
from operator import attrgetter

from ..history import RECIPES, Operation, Version
from .findings import Findings, Rule
from .model import Sightings
from .replay import Replay

_ATTEMPT = attrgetter("firing", "attempt")


def check_tokens(replay: Replay, findings: Findings) -> None:
    """Check the tokens as an external resource would, which sees only the calls."""
    holders = _holders(replay)
    tokens = Sightings((each.token, each) for each in holders)
    for earlier, later in pairwise(holders):
        if earlier.token == later.token:
            findings.fail(Rule.FENCING, f"two holders got token {later.token}", later, earlier)
    writes = [each for _, each in sorted(replay.writers.items()) if each.token]
    for operation in holders + writes:
        findings.count(Rule.FENCING)
        if newer := tokens.first(operation.token + 1, before=operation.start):
            message = f"token {operation.token} was valid after {newer.token} had been issued"
            findings.fail(Rule.FENCING, message, operation, newer)
    for earlier, later in pairwise(writes):
        if later.token < earlier.token:
            message = f"a write with token {later.token} followed one with {earlier.token}"
            findings.fail(Rule.FENCING, message, later, earlier)


def check_fences(replay: Replay, findings: Findings) -> None:
    """Check that a fenced write is applied exactly if its client is the one and only holder."""
    keys = {each.lease: each.key for each in replay.store.log if each.lease}
    holders = _holders(replay)
    acquired = {each.lease: each for each in holders}
    predecessors = {later.lease: earlier for earlier, later in pairwise(holders)}

    def holds(lease: int, revision: int) -> bool:
        return replay.store.get(keys.get(lease, ""), revision).lease == lease

    for write in replay.operations:
        written = replay.applied_at(write)
        is_refused = write.is_ok and not write.succeeded and write.revision <= replay.horizon
        if not (write.lease and write.writes and (written or is_refused)):
            continue
        findings.count(Rule.FENCING)
        revision = written - 1 if written else write.revision
        holder, other = acquired.get(write.lease), predecessors.get(write.lease)
        if holds(write.lease, revision) != bool(written):
            message = "a former holder passed a fence" if written else "a fence refused its holder"
            change = replay.store.get(keys.get(write.lease, ""), revision)
            findings.fail(Rule.FENCING, message, write, holder, replay.source(change.revision))
        elif written and other and holds(other.lease, revision):
            message = f"the lock had two holders at revision {revision}"
            findings.fail(Rule.FENCING, message, write, holder, other)
        elif holder and holder.token != write.token:
            message = f"the holder of token {holder.token} wrote with token {write.token}"
            findings.fail(Rule.FENCING, message, write, holder)


def check_holders(replay: Replay, findings: Findings) -> None:
    """Count the clients that have written behind their fences and still hold them."""
    keys = {each.lease: each.key for each in replay.store.log if each.lease}
    holders: dict[str, dict[int, Operation]] = {}
    for revision, write in sorted(replay.writers.items()):
        if write.limit:
            findings.count(Rule.HOLDERS)
            current = holders[write.workload] = {write.lease: write} | {
                lease: earlier
                for lease, earlier in holders.get(write.workload, {}).items()
                if replay.store.get(keys.get(lease, ""), revision).lease == lease
            }
            if len(current) > write.limit:
                message = f"there were {len(current)} holders at revision {revision}"
                findings.fail(Rule.HOLDERS, message, write, *current.values())


def check_scheduler(replay: Replay, findings: Findings) -> None:
    runs = sorted((each for each in replay.operations if each.kind == "run"), key=_ATTEMPT)
    for earlier, later in pairwise(runs):
        findings.count(Rule.SCHEDULER)
        if _ATTEMPT(earlier) == _ATTEMPT(later):
            message = f"attempt {later.attempt} of firing {later.firing} had two claimants"
            findings.fail(Rule.SCHEDULER, message, later, earlier)
        elif later.firing not in (earlier.firing, earlier.firing + later.coalesced + 1):
            message = (
                f"firing {later.firing} followed {earlier.firing}, and coalesced {later.coalesced}"
            )
            findings.fail(Rule.SCHEDULER, message, later, earlier)
    for earlier, later in pairwise(
        each for _, each in sorted(replay.writers.items()) if each.firing
    ):
        if _ATTEMPT(later) < _ATTEMPT(earlier):
            findings.fail(Rule.SCHEDULER, "a superseded run passed its fence", later, earlier)


def check_queue(replay: Replay, findings: Findings) -> None:
    added = {each.job: each for each in replay.operations if each.kind == "enqueue"}
    done: dict[str, Operation] = {}
    for _, write in sorted(replay.writers.items()):
        if write.job and done.setdefault(write.job, write) is not write:
            message = f"job {write.job} was completed twice"
            findings.fail(Rule.QUEUE, message, write, done[write.job])
    removers = defaultdict[str, list[Operation]](list)  # by job, or "" for any
    for each in replay.operations:
        if each.kind == "take" and each.is_ok and each.succeeded:
            _check_take(each, added.get(each.job), done.get(each.job), findings)
        elif each.kind in ("return", "cancel", "purge") and each.succeeded:
            removers[each.job].append(each)
    copies: dict[str | None, list[Version]] = {job: [] for job in added}
    for version in replay.store.log:
        if version.key.startswith(RECIPES) and version.value in copies:
            copies[version.value].append(version)
    for job, enqueue in added.items():
        findings.count(Rule.QUEUE)
        calls = removers[job] + removers[""]
        if problem := _job_problem(enqueue, copies[job], done.get(job), calls, replay):
            sources = [replay.source(each.revision) for each in copies[job]]
            findings.fail(Rule.QUEUE, f"job {job} {problem}", enqueue, done.get(job), *sources)


def _check_take(
    take: Operation, enqueue: Operation | None, done: Operation | None, findings: Findings
) -> None:
    findings.count(Rule.QUEUE)
    if not enqueue or take.end < enqueue.start:
        findings.fail(Rule.QUEUE, f"job {take.job} was taken, but not added", take, enqueue)
    elif take.end < enqueue.start + enqueue.delay:
        findings.fail(Rule.QUEUE, f"job {take.job} was taken before its delay", take, enqueue)
    elif take.attempt > take.limit:
        findings.fail(Rule.QUEUE, f"job {take.job} had {take.attempt} attempts", take)
    elif done and done.is_ok and done.end < take.start:
        findings.fail(Rule.QUEUE, f"job {take.job} was taken after its completion", take, done)


def _job_problem(
    enqueue: Operation,
    copies: list[Version],
    done: Operation | None,
    removers: list[Operation],
    replay: Replay,
) -> str:
    """Follow a job from key to key. `removers` are the calls without writes that may delete it."""
    if not copies:
        return "was lost" if enqueue.is_ok and enqueue.end < replay.horizon_time else ""
    if enqueue.outcome == "not-applied":
        return "was added by a call that was reported as not applied"
    *moves, removal = (replay.store.following(each.key, each.revision) for each in copies)
    # A job that moves leaves its old key at the revision at which it appears under the new one.
    left_at = [move and move.revision for move in moves]
    arrived_at = [each.revision for each in copies[1:]]
    if left_at != arrived_at:
        return "was added twice"
    if done and not (removal and removal.revision == replay.applied_at(done)):
        return "was not removed by its completion"
    cancels = [each for each in removers if each.kind == "cancel" and each.is_ok]
    if cancels and (done or (not removal and cancels[0].end < replay.horizon_time)):
        return "was not removed by its cancellation"
    if removal and not done and not any(_may_write(each, removal, replay) for each in removers):
        return "was removed without being completed"
    return ""


def _may_write(call: Operation, version: Version, replay: Replay) -> bool:
    """Return whether a revision was created while a call could still take effect."""
    if replay.sightings.first(version.revision, before=call.start):
        return False
    has_ended = call.is_ok and call.kind != "return"  # `work` completes a job afterwards
    earlier = (each for revision, each in replay.writers.items() if revision <= version.revision)
    return not (has_ended and any(each.start > call.end for each in earlier))


def _holders(replay: Replay) -> list[Operation]:
    acquired = [each for each in replay.completed if each.kind == "acquire" and each.succeeded]
    return sorted(acquired, key=lambda each: each.token)
