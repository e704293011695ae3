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
from ..region.region import Region
from ..region.shared import Outbox
from ..timers import Timers

ROUNDS_PER_REPORT = 50
"""The relay works in rounds, of which this many make up one interval between region reports."""

REPEAT_ROUNDS = 12
"""After how many rounds an unanswered notice is repeated."""

GRACE_REPORTS = 2
"""For how many report intervals a transaction is left to its clerk, before notices are sent."""

GRACE_COMMITS = 20
"""In a slow cluster, the clerk also gets the time for this many commits."""

STUCK_REPORTS = 5
"""A region that answers no notice for this many report intervals is presumed to be down."""

NOTICES_MAX = 4_096
"""The most notices that wait for a region's next log entry. Further ones are dropped."""

ROUND_NOTICES_MAX = 512
"""The budget of a round: how many notices the node considers sending, and a region proposes."""

_DEFAULT_REPLIES = {NoticeKind.RESOLVE: NoticeKind.ABORT, NoticeKind.COMMIT: NoticeKind.FORGET}
"""How a sealed region would reply, because it has neither locks nor decisions."""


class NoticeRelay:
    """Sends and receives the notices of one node's regions.

    Attributes:
        stuck: The regions that have been waiting for another region for too long.
        commit_ms: How long a commit takes while the cluster is slow, or else 0.
    """

    def __init__(
        self, regions: Mapping[int, Region], outbox: Outbox, timers: Timers, report_ms: int
    ) -> None:
        self.stuck: set[int] = set()
        self.commit_ms = 0
        self._regions = regions
        self._outbox = outbox
        self._timers = timers
        self._system = regions[SYSTEM_REGION].replica
        self._grace_ms = GRACE_REPORTS * report_ms
        self._stuck_ms = STUCK_REPORTS * report_ms
        self._round_ms = max(1, report_ms // ROUNDS_PER_REPORT)
        self._run_at_ms = 0
        self._repeat_at_ms = 0
        # For each region, since when each of its notices has been unanswered.
        self._since_ms: dict[int, dict[Notice, int]] = {}
        self._walks: dict[int, Iterator[Notice]] = {}  # the unfinished calls of `_walk`, by region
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
            self._replied_ms[target, notice.region] = self._timers.now_ms
        if region.machine.is_sealed:
            if notice.kind in _DEFAULT_REPLIES:
                self._send(target, _default_reply(notice))
        elif region.replica.is_leader and len(self._inboxes[target]) < NOTICES_MAX:
            self._inboxes[target][notice] = None
        elif not region.replica.is_leader and self._carries(region, notice):
            leader = node_of(region.replica.role.leader_id)
            for store in self._system.machine.membership.servers():
                if node_of(store) == leader and len(self._outboxes[store]) < NOTICES_MAX:
                    self._outboxes[store].append((target, notice))
        self._timers.call_within(self._round_ms, self.turn)

    def turn(self) -> None:
        """Send the notices that are due, and propose those that have arrived."""
        now_ms = self._timers.now_ms
        if now_ms >= self._run_at_ms:
            self._run_at_ms = now_ms + self._round_ms
            self._run(now_ms)

    def _run(self, now_ms: int) -> None:
        is_repeat = now_ms >= self._repeat_at_ms
        if is_repeat:
            self._repeat_at_ms = now_ms + REPEAT_ROUNDS * self._round_ms
            self._forget_outdated(now_ms)
        for region in self._regions.values():
            transactions = region.replica.machine.transactions
            replies = transactions.take_replies() if transactions.replies else []
            for reply in replies:
                if self._carries(region, reply):
                    self._send(region.id, reply)
            has_work = region.id in self._since_ms or not transactions.is_drained
            if has_work and region.id not in self._walks and (is_repeat or self._is_urgent(region)):
                self._walks[region.id] = self._walk(region)
        self._continue_walks()
        self._propose()
        self._empty_outboxes()

    def _forget_outdated(self, now_ms: int) -> None:
        """Forget the regions that have left this node, and the replies that are too old."""
        for removed in self._since_ms.keys() - self._regions.keys():
            del self._since_ms[removed]
        self.stuck &= self._regions.keys()
        oldest_ms = now_ms - self._stuck_ms
        self._replied_ms = {key: ms for key, ms in self._replied_ms.items() if ms > oldest_ms}

    def _continue_walks(self) -> None:
        """Give each unfinished walk an equal share of this round's budget."""
        if not self._walks:
            return
        share = max(1, ROUND_NOTICES_MAX // len(self._walks))
        for region_id, walk in list(self._walks.items()):
            considered = list(islice(walk, share)) if region_id in self._regions else []
            if len(considered) < share:
                del self._walks[region_id]

    def _empty_outboxes(self) -> None:
        own = self._system.server_id
        for store, addressed in self._outboxes.items():
            message = RegionNotices(SYSTEM_REGION, own, store, encode_notices(addressed))
            self._outbox.to_raft.append(message)
        self._outboxes.clear()

    def _is_urgent(self, region: Region) -> bool:
        """Return whether a split or a merge waits for a region's transactions."""
        return region.machine.transactions.is_closing and region.id not in self.stuck

    def _walk(self, region: Region) -> Iterator[Notice]:
        """Follow up on each of a region's unanswered notices, and find out whether it is stuck.

        The generator pauses after each notice, so that a long walk can span several rounds.
        """
        earlier = self._since_ms.get(region.id, {})
        since_ms = {}
        is_stuck = False
        record = self._system.machine.catalog.regions.regions.get(region.id)
        for notice in _unanswered(region):
            now_ms = self._timers.now_ms
            since_ms[notice] = earlier.get(notice, now_ms)
            waited_ms = now_ms - since_ms[notice] - GRACE_COMMITS * self.commit_ms
            has_replied = (region.id, notice.region) in self._replied_ms
            if self._has_timed_out(waited_ms) and not has_replied:
                is_stuck = True
            self._follow_up(region, notice, waited_ms)
            if region.replica.is_leader and record and record.is_recovering:
                # The recovery of one lost region must not wait forever for another lost region.
                reply = _default_reply(notice)
                since_ms[reply] = earlier.get(reply, now_ms)
                if now_ms - since_ms[reply] >= self._stuck_ms:
                    self.receive(region.id, reply)
            yield notice
        self._since_ms.pop(region.id, None)
        self.stuck.discard(region.id)
        if since_ms:
            self._since_ms[region.id] = since_ms
        if is_stuck:
            self.stuck.add(region.id)

    def _has_timed_out(self, waited_ms: int) -> bool:
        return waited_ms >= self._grace_ms + self._stuck_ms

    def _follow_up(self, region: Region, notice: Notice, waited_ms: int) -> None:
        """Send a notice if it is due, or abort its lock if that needs no other region's consent."""
        transactions = region.machine.transactions
        is_leader = region.replica.is_leader
        is_due = waited_ms >= self._grace_ms or (is_leader and self._is_urgent(region))
        is_revocable = notice.kind is NoticeKind.RESOLVE and notice.epoch == REVOCABLE
        is_barrier = transactions.is_barrier(notice.transaction)
        if is_revocable:
            if is_leader and is_due:
                self._abort(region, notice)
        elif is_barrier and is_leader and self._has_timed_out(waited_ms):
            # A barrier protects no key, so it is safe to abort. Its backup then starts again.
            self._abort(region, notice)
        elif is_due and self._carries(region, notice):
            self._send(region.id, notice)

    def _abort(self, region: Region, notice: Notice) -> None:
        self.receive(region.id, notice._replace(kind=NoticeKind.ABORT))

    def _carries(self, region: Region, notice: Notice) -> bool:
        """Return whether this node should pass on a notice from or to one of its regions.

        The leader always does. A follower helps when it sees a notice for the second time, which
        suggests that the leaders of the two regions cannot reach each other.
        """
        if region.replica.is_leader:
            return True
        if not region.replica.role.leader_id:
            return False
        if self._timers.now_ms - self._seen_at_ms >= self._stuck_ms:
            self._seen = set()
            self._seen_at_ms = self._timers.now_ms
        is_repeated = (region.id, notice) in self._seen
        if len(self._seen) < NOTICES_MAX:
            self._seen.add((region.id, notice))
        return is_repeated

    def _send(self, source: int, notice: Notice) -> None:
        system = self._system
        target = notice.region
        catalog = system.machine.catalog.regions
        record = catalog.regions.get(target)
        if target == SYSTEM_REGION:
            stores = sorted(system.machine.membership.servers())
        elif record is not None and record.state is not RegionState.SEALED:
            stores = [peer.store for peer in record.peers]
        else:
            # The target is sealed or dropped, unless it is newer than this node's catalog.
            if target <= catalog.last_region and notice.kind in _DEFAULT_REPLIES:
                self.receive(source, _default_reply(notice))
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


def _default_reply(notice: Notice) -> Notice:
    return notice._replace(kind=_DEFAULT_REPLIES[notice.kind])


def _unanswered(region: Region) -> Iterator[Notice]:
    """Yield a region's notices, those about locks first. The region may change meanwhile."""
    transactions = region.machine.transactions
    for transaction, lock in transactions.locks.copy().items():
        yield Notice(NoticeKind.RESOLVE, transaction, lock.decider, lock.epoch)
    for transaction, decision in transactions.decisions.copy().items():
        for participant in decision.participants:
            yield Notice(NoticeKind.COMMIT, transaction, participant)
