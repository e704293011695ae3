"""Generates bogus messages: well-formed, but with an implausible value, sender, term or target.

Raft is not Byzantine fault tolerant, so these never forge what it has to trust: a leader's log,
commit index and snapshot, a member's vote, or a member's report of what it has stored.
"""

from random import Random

from kvorum.messages.codec import INTEGER_MAX
from kvorum.messages.peer import (
    COMMAND,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Membership,
    Message,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    TimeoutNow,
    TransferLeader,
)
from kvorum.raft.state.record import Raft

MEMBERS = (1, 2, 3, 4)
NON_MEMBERS = (90, 91)

FAKE_MEMBERSHIP = Membership((1, 2, 3), learners=(90,))
"""The membership that marks a snapshot as fake."""

Header = tuple[int, int, int, int]


def bogus_message(raft: Raft, term_max: int, random: Random) -> Message:
    """Return a bogus message for `raft`. `term_max` is the highest term in the group."""
    kind = random.choice(
        (_from_leader, _from_follower, _election_message, _read_or_transfer_message)
    )
    message = kind(raft, term_max, random)
    if random.random() < 0.05:
        return message._replace(group=77)
    return message._replace(target=77) if random.random() < 0.05 else message


def number(random: Random, near: int = 0) -> int:
    """Return a small number, a huge one, or one close to `near`."""
    choices = (random.randrange(5), near + random.randint(-3, 9), 2**40, INTEGER_MAX)
    return max(0, random.choice(choices))


def _from_leader(raft: Raft, term_max: int, random: Random) -> Message:
    """Return a message from a stale leader, the current one, or one in a brand-new term."""
    header = _header(raft, random.choice((*MEMBERS, *NON_MEMBERS)), max(0, raft.current_term - 1))
    if raft.leader_id not in {0, raft.server_id} and random.random() < 0.8:
        header = _header(raft, raft.leader_id, raft.current_term)
    elif random.random() < 0.05:
        header = _header(raft, random.choice(NON_MEMBERS), term_max + 1)
    return random.choice(
        (
            _append(raft, header, random),
            _chunk(raft, header, random),
            Heartbeat(*header, random.randint(0, raft.commit_index), number(random)),
            TimeoutNow(*header),
        )
    )


def _append(raft: Raft, header: Header, random: Random) -> AppendEntries:
    """Return an append that fails the consistency check or is below the commit index."""
    term = header[3]
    prev_log_index = number(random, near=raft.log.last_index)
    actual_term = None if prev_log_index < raft.commit_index else raft.log.term_at(prev_log_index)
    prev_log_term = random.choice(
        [candidate for candidate in range(term + 2) if candidate != actual_term]
    )
    first = max(1, prev_log_term)
    count = random.randrange(4) if first <= term else 0
    terms = sorted(random.randint(first, term) for _ in range(count))
    entries = tuple(Entry(candidate, COMMAND, b"forged") for candidate in terms)
    return AppendEntries(*header, prev_log_index, prev_log_term, number(random), entries)


def _chunk(raft: Raft, header: Header, random: Random) -> InstallSnapshot:
    """Return an arbitrary chunk of a fake snapshot."""
    index = number(random, near=raft.log.last_index)
    if header[1] == raft.leader_id:
        # so that a genuine snapshot is never considered older
        index = min(index, raft.commit_index)
    terms = [
        candidate for candidate in range(header[3] + 1) if candidate != raft.log.term_at(index)
    ]
    receiving = raft.receiving
    if receiving and receiving.snapshot.last_included_term <= header[3] and random.random() < 0.5:
        index, terms = receiving.snapshot[0], [receiving.snapshot[1]]
    if not terms:
        index, terms = 0, [0]
    data = random.choice((b"", b"forged"))
    done = random.random() < 0.5 or not data
    offset = number(random, near=6) if data else 0
    return InstallSnapshot(
        *header, index, random.choice(terms), FAKE_MEMBERSHIP, offset, data, done
    )


def _from_follower(raft: Raft, term_max: int, random: Random) -> Message:
    """Return an unsolicited reply. One from a member never overstates its progress."""
    source = random.choice((*MEMBERS, *NON_MEMBERS))
    header = _header(raft, source, _term(raft, term_max, random))
    match_index, read_round = number(random, near=raft.log.last_index), number(random)
    if source in raft.progress and source != raft.server_id:
        progress = raft.progress[source]
        match_index = random.choice((progress.match_index, 0, raft.log.last_index + 1, INTEGER_MAX))
        read_round = random.choice((progress.read_round, raft.round_number + 1, INTEGER_MAX))
    near = raft.log.last_index
    success = random.random() < 0.5
    rejection = AppendEntriesReply(
        *header, False, number(random, near), number(random, near), number(random)
    )
    index = raft.saved_index if random.random() < 0.7 else number(random)
    return random.choice(
        (
            AppendEntriesReply(*header, True, match_index, 0, 0) if success else rejection,
            HeartbeatReply(*header, read_round),
            InstallSnapshotReply(*header, index, number(random, near=6)),
        )
    )


def _election_message(raft: Raft, term_max: int, random: Random) -> Message:
    """Return a vote request or reply from a non-member, or with the receiver's own ID."""
    source = random.choice((*NON_MEMBERS, raft.server_id))
    header = _header(raft, source, _term(raft, term_max, random))
    last = (number(random, near=raft.log.last_index), number(random, near=raft.log.last_term))
    granted = random.random() < 0.7
    return random.choice(
        (
            RequestVote(*header, *last, random.random() < 0.3),
            PreVote(*header, *last),
            RequestVoteReply(*header, granted),
            PreVoteReply(*header, granted),
            RequestVoteReply(*_header(raft, random.choice(MEMBERS), raft.current_term), False),
        )
    )


def _read_or_transfer_message(raft: Raft, term_max: int, random: Random) -> Message:
    source = random.choice((*MEMBERS, *NON_MEMBERS))
    header = _header(raft, source, _term(raft, term_max, random))
    return random.choice(
        (
            ReadIndex(*header, number(random)),
            ReadIndexReply(*header, number(random), number(random)),
            TransferLeader(*header, random.choice((*MEMBERS, *NON_MEMBERS))),
        )
    )


def _term(raft: Raft, term_max: int, random: Random) -> int:
    """Usually return the current term, since other terms barely reach the handlers."""
    if random.random() < 0.02:
        return term_max + random.randint(1, 3)
    return random.choice((raft.current_term, raft.current_term, random.randint(0, term_max)))


def _header(raft: Raft, source: int, term: int) -> Header:
    return raft.group, source, raft.server_id, term
