"""Carries notices between regions, which lets them finish transactions without the clerk.

Nothing here is replicated or acknowledged. A leader repeats a notice for as long as it has the lock
or the decision that the notice is about. The two leaders may be unable to reach each other, so
their followers pass on the notices that they see repeated.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from itertools import islice

from ...messages.hello import node_of
from ...messages.notices import Addressed, Notice, NoticeKind, encode_notices
from ...messages.peer import SYSTEM_REGION, RegionNotices
from ...messages.regions import RegionState
from ..commands import encode
from ..commands.two_phase import REVOCABLE, HandleNotice
from ..region.host import Host
from ..region.region import Region

PATIENCE_REPORTS = 2
"""For how many report intervals a transaction is left to its clerk."""

PATIENCE_COMMITS = 20
"""In a slow cluster, the clerk also gets the time for this many commits."""

OVERDUE_ROUNDS = 10
"""After this many rounds, and those commits, a revocable lock that is overdue is revoked."""

STUCK_REPORTS = 5
"""After this many more without any reply from it, the other region is presumed to be down."""

ROUNDS_PER_REPORT, REPEAT_ROUNDS = 50, 12
"""How often the courier runs, and after how many rounds it repeats a notice."""

NOTICES_MAX = 4_096
"""The most notices that wait for a region's next log entry. Further ones are dropped."""

ROUND_NOTICES_MAX = 512
"""The budget of a round: how many notices the node considers sending, and a region proposes."""

_DEFAULT_REPLIES = {NoticeKind.RESOLVE: NoticeKind.ABORT, NoticeKind.COMMIT: NoticeKind.FORGET}
"""How a sealed region would reply, because it has neither locks nor decisions."""


class Courier:
    """Sends and receives the notices of one node's regions.

    Attributes:
        stuck: The regions that have been waiting for another region for too long.
        commit_ms: How long a commit takes while the cluster is slow, or else 0.
    """

    def __init__(self, regions: Mapping[int, Region], host: Host, report_ms: int) -> None:
        self.stuck: set[int] = set()
        self.commit_ms = 0
        self._regions = regions
        self._host = host
        self._report_ms = report_ms
        self._round_ms = max(1, report_ms // ROUNDS_PER_REPORT)
        self._run_at_ms = self._repeat_at_ms = 0
        self._since_ms: dict[int, dict[Notice, int]] = {}  # by sender
        self._walks: dict[int, Iterator[Notice]] = {}  # those in progress, by region
        self._inboxes: defaultdict[int, dict[Notice, None]] = defaultdict(dict)  # by region
        self._outboxes: defaultdict[int, list[Addressed]] = defaultdict(list)  # by store
        self._seen: set[tuple[int, Notice]] = set()  # as a follower, since `_seen_at_ms`
        self._seen_at_ms = 0
        self._replied_ms: dict[tuple[int, int], int] = {}  # by region, and the one that replied

    def receive(self, target: int, notice: Notice) -> None:
        """Queue a notice for the log of region `target`, if this node leads it."""
        region = self._regions.get(target)
        if region is None:
            return
        if notice.kind in _DEFAULT_REPLIES.values():
            self._replied_ms[target, notice.region] = self._host.timers.now_ms
        if region.machine.is_sealed:
            if notice.kind in _DEFAULT_REPLIES:
                self._send(target, notice._replace(kind=_DEFAULT_REPLIES[notice.kind]))
        elif region.replica.is_leader and len(self._inboxes[target]) < NOTICES_MAX:
            self._inboxes[target][notice] = None
        elif not region.replica.is_leader and self._carries(region, notice):
            leader = node_of(region.replica.role.leader_id)
            for store in self._host.system.machine.membership.servers():
                if node_of(store) == leader and len(self._outboxes[store]) < NOTICES_MAX:
                    self._outboxes[store].append((target, notice))
        self._host.timers.call_within(self._round_ms, self.turn)

    def turn(self) -> None:
        """Send the notices that are due, and propose those that have arrived."""
        now_ms = self._host.timers.now_ms
        if now_ms >= self._run_at_ms:
            self._run_at_ms = now_ms + self._round_ms
            self._run(now_ms)

    def _run(self, now_ms: int) -> None:
        if is_repeat := now_ms >= self._repeat_at_ms:
            self._repeat_at_ms = now_ms + REPEAT_ROUNDS * self._round_ms
            self._since_ms = {n: each for n, each in self._since_ms.items() if n in self._regions}
            self.stuck &= self._regions.keys()
            oldest_ms = now_ms - STUCK_REPORTS * self._report_ms
            self._replied_ms = {key: ms for key, ms in self._replied_ms.items() if ms > oldest_ms}
        for region in self._regions.values():
            transactions = region.replica.machine.transactions
            notices = transactions.take_replies() if transactions.replies else []
            for notice in notices:
                if self._carries(region, notice):
                    self._send(region.id, notice)
            has_work = region.id in self._since_ms or not transactions.is_drained
            if has_work and region.id not in self._walks and (is_repeat or self._is_urgent(region)):
                self._walks[region.id] = self._walk(region)
        share = max(1, ROUND_NOTICES_MAX // max(1, len(self._walks)))
        for number, walk in list(self._walks.items()):
            if number not in self._regions or len(list(islice(walk, share))) < share:
                del self._walks[number]
        self._propose()
        own = self._regions[SYSTEM_REGION].replica.server_id
        for store, addressed in self._outboxes.items():
            message = RegionNotices(SYSTEM_REGION, own, store, encode_notices(addressed))
            self._host.outbox.to_raft.append(message)
        self._outboxes.clear()

    def _is_urgent(self, region: Region) -> bool:
        """Return whether a split or a merge waits for a region's transactions."""
        return region.machine.transactions.is_closing and region.id not in self.stuck

    def _walk(self, region: Region) -> Iterator[Notice]:
        """Send those of a region's notices that are due, and pause after considering each."""
        earlier = self._since_ms.get(region.id, {})
        since_ms = {}
        is_stuck = False
        record = self._host.system.machine.catalog.regions.regions.get(region.id)
        for notice in _unanswered(region):
            now_ms = self._host.timers.now_ms
            is_leader = region.replica.is_leader
            since_ms[notice] = earlier.get(notice, now_ms)
            late_ms = now_ms - since_ms[notice] - PATIENCE_COMMITS * self.commit_ms
            reports = late_ms // self._report_ms
            transactions = region.machine.transactions
            is_lost = reports >= PATIENCE_REPORTS + STUCK_REPORTS
            is_stuck |= is_lost and (region.id, notice.region) not in self._replied_ms
            is_due = reports >= PATIENCE_REPORTS or (is_leader and self._is_urgent(region))
            if notice.kind is NoticeKind.RESOLVE and notice.epoch == REVOCABLE:
                is_late = late_ms >= OVERDUE_ROUNDS * self._round_ms
                if is_leader and (
                    is_due or (is_late and transactions.is_overdue(notice.transaction))
                ):
                    self.receive(region.id, notice._replace(kind=NoticeKind.ABORT))
            elif is_lost and transactions.is_barrier(notice.transaction) and is_leader:
                # A barrier protects no key, so it is safe to abort. Its backup then starts again.
                self.receive(region.id, notice._replace(kind=NoticeKind.ABORT))
            elif is_due and self._carries(region, notice):
                self._send(region.id, notice)
            if is_leader and record and record.is_recovering:
                # The recovery of one lost region must not wait forever for another lost region.
                reply = notice._replace(kind=_DEFAULT_REPLIES[notice.kind])
                since_ms[reply] = earlier.get(reply, now_ms)
                if now_ms - since_ms[reply] >= STUCK_REPORTS * self._report_ms:
                    self.receive(region.id, reply)
            yield notice
        self._since_ms.pop(region.id, None)
        self.stuck.discard(region.id)
        if since_ms:
            self._since_ms[region.id] = since_ms
        if is_stuck:
            self.stuck.add(region.id)

    def _carries(self, region: Region, notice: Notice) -> bool:
        """Return whether this node leads a region, or follows it and sees a notice again."""
        if region.replica.is_leader or not region.replica.role.leader_id:
            return region.replica.is_leader
        if self._host.timers.now_ms - self._seen_at_ms >= STUCK_REPORTS * self._report_ms:
            self._seen = set()
            self._seen_at_ms = self._host.timers.now_ms
        is_repeated = (region.id, notice) in self._seen
        if len(self._seen) < NOTICES_MAX:
            self._seen.add((region.id, notice))
        return is_repeated

    def _send(self, source: int, notice: Notice) -> None:
        system, target = self._regions[SYSTEM_REGION].replica, notice.region
        catalog = system.machine.catalog.regions
        record = catalog.regions.get(target)
        if target == SYSTEM_REGION:
            stores = sorted(system.machine.membership.servers())
        elif record is not None and record.state is not RegionState.SEALED:
            stores = [peer.store for peer in record.peers]
        else:
            if target <= catalog.last_region and notice.kind in _DEFAULT_REPLIES:
                self.receive(source, notice._replace(kind=_DEFAULT_REPLIES[notice.kind]))
            return
        for store in stores:
            if store == system.server_id:
                self.receive(target, notice._replace(region=source))
            elif len(self._outboxes[store]) < NOTICES_MAX:
                self._outboxes[store].append((target, notice._replace(region=source)))

    def _propose(self) -> None:
        for target in list(self._inboxes):
            region = self._regions.get(target)
            if region is None:
                del self._inboxes[target]
            elif not region.writes.has_internal_operations:
                waiting = list(self._inboxes.pop(target))
                notices = waiting[:ROUND_NOTICES_MAX]
                rest = waiting[ROUND_NOTICES_MAX:]
                if rest:
                    self._inboxes[target] = dict.fromkeys(rest)
                region.propose_internal([encode(HandleNotice(*each)) for each in notices])


def _unanswered(region: Region) -> Iterator[Notice]:
    """Yield a region's notices, those about locks first. The region may change meanwhile."""
    transactions = region.machine.transactions
    for transaction, lock in transactions.locks.copy().items():
        yield Notice(NoticeKind.RESOLVE, transaction, lock.decider, lock.epoch)
    for transaction, decision in transactions.decisions.copy().items():
        for participant in decision.participants:
            yield Notice(NoticeKind.COMMIT, transaction, participant)
