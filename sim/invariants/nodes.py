"""The laws that whole nodes keep among themselves; what clerks may count on is in calls.py.

Each node's state machine is witnessed: what it applies is what all apply there, and the state it
comes to is the one all come to. Raft's own laws are the other world's (laws.py); of these only what
a driver could break is looked at again.
"""

from collections import Counter
from collections.abc import Sequence

from ...kv.state.machine import EntryBudget, Response, StateMachine
from ...kv.state.sessions import Session
from ...kv.state.stores import Keyspaces
from ...messages.client import Operation, Result
from ...messages.codec import decode_membership
from ...messages.errors import ErrorCode
from ...messages.payload import decode_payload
from ...messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOOP,
    AppendEntriesReply,
    Entry,
    Membership,
    PeerAddress,
    PeerMessage,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
    ServerMessage,
    Snapshot,
)
from ..nodes.log import LogDisk
from ..nodes.store import digest
from .calls import ClientCalls


class NodeInvariants:
    """All that was seen of one world's nodes; a law that is broken is an AssertionError."""

    def __init__(self, keys: Sequence[bytes], calls: ClientCalls, stats: Counter[str]) -> None:
        self.calls = calls
        self._keys = keys
        self._stats = stats
        self._entries: list[Entry | None] = [None]  # nothing is at index 0
        self._digests: list[int | None] = [None]
        self.revisions: dict[int, int] = {0: 1}  # of the store, by the index that led to it
        self._leaders: dict[int, int] = {}  # by term
        self.membership = Membership()  # the last one that was committed; none yet: the founders
        self.levels: dict[int, int] = {}  # that the nodes' programs know
        self.wrong = 0  # the node whose disk has changed a value, if there is one

    @property
    def last_index(self) -> int:
        """The last index that any node has applied."""
        return len(self._entries) - 1

    def on_leader(self, node: int, term: int) -> None:
        """Election safety, as far as a KVServer is told (§5.2)."""
        leader = self._leaders.setdefault(term, node)
        assert leader == node, f"election safety: S{leader} and S{node} lead term {term}"

    def on_send(self, log: LogDisk, messages: Sequence[PeerMessage]) -> None:
        """D1, D2: what a message tells of its sender is on the sender's disk."""
        for message in messages:
            if isinstance(message, PreVote | PreVoteReply | ServerMessage | PeerAddress):
                continue  # they tell of wishes, or of what is committed
            term, voted_for, _ = log.hard_state
            assert message.term <= term, f"D1: told a term too early: {message}"
            if isinstance(message, AppendEntriesReply) and message.success:
                durable = message.match_index <= log.last_index
                assert durable, f"D2: acknowledged before it was durable: {message}"
            elif isinstance(message, RequestVote):
                kept = term > message.term or voted_for == message.source
                assert kept, f"D1: campaigns without its own vote: {message}"
            elif isinstance(message, RequestVoteReply) and message.vote_granted:
                kept = term > message.term or voted_for == message.target
                assert kept, f"D1: a vote that is not durable: {message}"

    def on_state_differs(self, node: int, reason: str) -> None:
        """S6: only a node whose state is wrong may be told so."""
        assert node == self.wrong, f"S6: S{node} gives up, though its state is right: {reason}"
        self._stats["wrong states found"] += 1

    def on_older(self, node: int, reason: str, *, is_right: bool) -> None:
        """D13: only a node whose disk was replaced by an older copy may be told so."""
        assert is_right, f"D13: S{node} gives its data up, though nothing is missing: {reason}"
        self._stats["old copies noticed"] += 1

    def on_apply(self, node: int, index: int, entry: Entry) -> bool:
        """State machine safety: everywhere the same (§5.4.3); says whether it is news."""
        self._stats["applied entries"] += 1
        if index > self.last_index:
            assert index == self.last_index + 1, f"apply: S{node} leaps to {index}"
            self._entries.append(entry)
            self._digests.append(None)
            if entry.kind == MEMBERSHIP:
                self.membership = decode_membership(entry.payload)
            return True
        same = self._entries[index] == entry
        assert same, f"state machine safety: S{node} applies another entry at {index}"
        return False

    def check_state(self, node: int, index: int, machine: StateMachine) -> None:
        """Assert that every node at this index has this state, its sessions among it."""
        if index == 0 or node == self.wrong:
            return
        records = {
            (space.id, key): machine.keyspaces[space.database].record(key)
            for space in machine.catalog.spaces.values()
            for key in self._keys
        }
        found = digest(machine.meta(), records.values())
        known = self._digests[index]
        if known is None:
            self._digests[index] = found
            for (space, key), record in records.items():
                same = record == self.calls.model.contents.states[space].get(key)
                assert same, f"state: S{node} made something else of {key!r} at {index}"
        else:
            assert known == found, f"state: S{node} is in another state at {index}"

    def is_earlier(self, copy: LogDisk, log: LogDisk) -> bool:
        """Whether the log goes on where this copy of it ends.

        The copy may end with entries that were replaced later: no length tells that it is older.
        """
        last, base = copy.last_index, log.base.last_included_index
        if last > log.last_index:
            return False
        at_end = log.entries[last - base - 1] if last > base else self._entries[last]
        return at_end is None or at_end.term == copy.last_term

    def check_snapshot(self, snapshot: Snapshot) -> None:
        """Assert that this place in the log is one that was applied, in that term."""
        index, term, _ = snapshot
        assert index <= self.last_index, f"snapshot: nobody applied {index}"
        entry = self._entries[index]
        assert entry is None or entry.term == term, f"snapshot: {index} is of another term"


class Witnessed(StateMachine):
    """A state machine that is watched."""

    def __init__(
        self,
        invariants: NodeInvariants,
        node: int,
        supported_level: int,
        session_idle_ms: int,
        scrub_interval_ms: int,
        stores: Keyspaces,
        applied: Snapshot,
        meta: bytes,
    ) -> None:
        self.supported_level = supported_level
        super().__init__(stores, applied, meta, session_idle_ms, scrub_interval_ms)
        self._session_idle_ms = session_idle_ms
        self._invariants = invariants
        self._node = node
        self._is_news = False
        invariants.check_snapshot(applied)
        invariants.check_state(node, self.applied_index, self)

    def apply(self, index: int, entry: Entry) -> list[Response]:
        """Execute the next entry, as all others do."""
        self._is_news = self._invariants.on_apply(self._node, index, entry)
        if self._is_news and entry.kind == NOOP:
            self._invariants.calls.model.renew_all()
        if self._is_news and entry.kind == COMMAND:
            payload = decode_payload(entry.payload, self.supported_level)
            self._invariants.calls.pass_time(payload.elapsed_ms)
            self._invariants.calls.model.discard_history(payload.compact)
            self._invariants.calls.model.value_bytes_max = payload.value_bytes_max
        answers = super().apply(index, entry)
        if self._is_news:
            self._invariants.calls.model.end_entry()
        self._invariants.revisions[index] = self.revision
        self._invariants.check_state(self._node, index, self)
        self._check_sessions()
        return answers

    def _execute(
        self,
        session: Session,
        operations: tuple[Operation, ...],
        user: bytes | None,
        budget: EntryBudget,
    ) -> None:
        first, before = session.last_sequence + 1, self.revision
        super()._execute(session, operations, user, budget)
        if not self._is_news:
            return
        operations = operations[: session.last_sequence + 1 - first]
        results = session.results[-1].results or [
            Result(before + place + 1, ErrorCode.OK, None) for place in range(len(operations))
        ]
        for place, operation in enumerate(operations):
            told = results[place]
            self._invariants.calls.on_executed(session.id, first + place, operation, told)

    def _check_sessions(self) -> None:
        """A session that is idle is forgotten as soon as the clock says so."""
        clock_ms, _, rows = self.sessions.dump()
        oldest = min((used_at for _, used_at, *_ in rows), default=clock_ms)
        assert clock_ms - oldest <= self._session_idle_ms, "bounds: an old session"
