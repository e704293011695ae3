"""Tests for the peer codec: messages round-trip, and invalid bytes raise CodecError."""

import tracemalloc
from collections.abc import Callable
from random import Random
from typing import Any, get_args, get_type_hints

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvorum.messages.codec import (
    ENTRIES_MAX,
    ENTRY_BYTES_MAX,
    FRAME_BYTES_MAX,
    GROUP_MAX,
    INTEGER_MAX,
    MEMBERS_MAX,
    REMOVED_MAX,
    TAGS,
    CodecError,
    decode,
    decode_membership,
    encode,
    encode_membership,
    membership_error,
)
from kvorum.messages.hello import TAG as HELLO
from kvorum.messages.peer import (
    COMMAND,
    MEMBERSHIP,
    NOOP,
    AppendEntries,
    Entry,
    InstallSnapshot,
    Membership,
    PeerMessage,
    PreVoteReply,
    RequestVoteReply,
    TimeoutNow,
)
from tests.messages.examples import GOLDEN, JOINT, MESSAGES

# Valid messages.


@pytest.mark.parametrize(("message", "frame"), GOLDEN, ids=lambda value: type(value).__name__)
def test_message_matches_golden_bytes(message, frame):
    """Tags and layouts must never change, so that the nodes can be upgraded one at a time."""
    frame = bytes.fromhex(frame)

    assert encode(message) == frame
    assert_same(decode(frame), message)


def test_every_message_has_a_unique_tag():
    assert set(TAGS) == set(get_args(PeerMessage))
    assert list(TAGS) == [type(message) for message in MESSAGES], "each has its golden bytes"
    assert sorted({*TAGS.values(), HELLO}) == list(range(1, len(TAGS) + 2))


@pytest.mark.slow
@given(st.data())
@pytest.mark.parametrize("message_type", TAGS, ids=lambda kind: kind.__name__)
def test_message_round_trips(message_type, data):
    message = data.draw(messages(message_type))

    assert_same(decode(encode(message)), message)


@given(st.data())
def test_membership_round_trips(data):
    membership = data.draw(memberships())

    assert_same(decode_membership(encode_membership(membership)), membership)


def test_values_at_every_limit_are_accepted():
    voters = tuple(range(INTEGER_MAX - MEMBERS_MAX + 1, INTEGER_MAX + 1))
    membership = Membership(voters=voters, removed=tuple(range(1, REMOVED_MAX + 1)))
    many = tuple(Entry(INTEGER_MAX, COMMAND, b"") for _ in range(ENTRIES_MAX))
    big = AppendEntries(0, 1, 2, 3, 0, 0, 0, (Entry(3, COMMAND, bytes(ENTRY_BYTES_MAX)),))
    full = AppendEntries._make([GROUP_MAX, *[INTEGER_MAX] * 6, many])

    assert decode_membership(encode_membership(membership)) == membership
    assert decode(encode(big)) == big
    assert decode(encode(full)) == full


def test_tag_distinguishes_types_with_equal_fields():
    """NamedTuples of different types compare equal if their fields do."""
    vote: PeerMessage = RequestVoteReply(0, 1, 2, 3, True)
    prevote: PeerMessage = PreVoteReply(0, 1, 2, 3, True)

    assert tuple(vote) == tuple(prevote) and vote == prevote
    assert type(decode(encode(vote))) is RequestVoteReply
    assert type(decode(encode(prevote))) is PreVoteReply


# Invalid frames.


def test_invalid_or_truncated_msgpack_is_rejected():
    frames = [encode(message) for message in MESSAGES]

    assert_rejected(b"\xc1", "known tag")
    for frame in frames:
        for length in range(len(frame)):
            assert_rejected(frame[:length], "known tag" if length < 2 else "malformed")


def test_trailing_bytes_are_rejected():
    frame = encode(TimeoutNow(0, 1, 2, 3))

    assert_rejected(frame + b"\x00", "malformed")
    assert_rejected(frame + frame, "malformed")


def test_oversized_frame_is_rejected_before_parsing():
    at_the_limit = bytes(FRAME_BYTES_MAX)

    assert_rejected(at_the_limit, "known tag")
    assert_rejected(at_the_limit + b"\x00", "exceeds the limit")


def test_frame_that_is_not_a_tagged_array_is_rejected():
    fields = (0, 1, 2, 3, 4, 2, True)

    for value in (5, None, b"", [], [True, *fields], [1.0, *fields], [[1], *fields], [b"1"]):
        assert_rejected(msgpack.packb(value), "known tag")


@pytest.mark.parametrize("tag", [-1, 0, max(TAGS.values()) + 1, 2**64 - 1])
def test_unknown_tag_is_rejected(tag):
    assert_rejected(frame_of(tag, 0, 1, 2, 3), "known tag")


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_wrong_field_count_is_rejected(message):
    """A new field requires a new tag (docs/internals/wire.md)."""
    array = [TAGS[type(message)], *message]

    assert_rejected(frame_of(*array[:-1]), "malformed")
    assert_rejected(frame_of(*array, 0), "malformed")


# Invalid fields.


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_field_of_the_wrong_type_is_rejected(message):
    """Types must match exactly: True is not an integer, and 1 is not a boolean."""
    bad_values = [1, True, 1.0, "1", b"1", None, [], [1], [[]], {}, {1: 2}, msgpack.Timestamp(1)]

    for position, (name, kind) in enumerate(get_type_hints(type(message)).items()):
        legal = () if kind not in {int, bool, bytes} else (kind,)
        for bad_value in bad_values:
            is_legal = type(bad_value) in legal or (name == "entries" and bad_value == [])
            is_legal = is_legal or (kind == tuple[int, ...] and bad_value in ([], [1]))
            if not is_legal:
                assert_rejected(frame_with(message, position, bad_value))


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_integer_out_of_range_is_rejected(message):
    """Server IDs start at 1, groups fit in 32 bits, and other integers in 63."""
    for position, (name, kind) in enumerate(get_type_hints(type(message)).items()):
        too_large = (GROUP_MAX if name == "group" else INTEGER_MAX) + 1
        invalid = [0] if name in {"source", "target", "transferee"} else []
        for value in [-1, -(2**63), too_large, 2**64 - 1, *invalid] if kind is int else []:
            assert_rejected(frame_with(message, position, value), "malformed")


@pytest.mark.parametrize(
    "bad_value",
    ["80", "8101c0", "a0", "a161", "d40500", "c70005", "d6ff00000000", "c7ff05", "ca00000000"],
)
def test_maps_strings_extensions_and_floats_are_rejected_anywhere(bad_value):
    bad_value = bytes.fromhex(bad_value)

    assert_rejected(bad_value)
    assert_rejected(b"\x95\x0e\x00\x01\x02" + bad_value)
    assert_rejected(b"\x99\x05\x00\x01\x02\x03\x07\x01\x05\x91\x93\x01\x00" + bad_value)
    assert_rejected(b"\x95\x90\x90\x90\x90\x91" + bad_value)


def test_empty_chunk_is_valid_only_for_an_empty_snapshot():
    """The ack for an empty chunk would be identical to the ack for the previous one."""
    chunk = InstallSnapshot(0, 1, 2, 3, 9, 2, JOINT, 0, b"", done=True)

    assert decode(encode(chunk)) == chunk
    assert_rejected(encode(chunk._replace(done=False)), "empty chunk")
    assert_rejected(encode(chunk._replace(offset=7)), "empty chunk")


def test_snapshot_without_voters_is_rejected():
    """Thesis §4: with no voters, every quorum check would succeed trivially."""
    invalid = InstallSnapshot(0, 1, 2, 3, 9, 2, Membership(), 0, b"x", done=True)

    assert_rejected(encode(invalid), "no voters")


def test_snapshot_term_above_message_term_is_rejected():
    """§5.3: terms never decrease, so the leader's entries could not follow it."""
    chunk = InstallSnapshot(0, 1, 2, 3, 9, 3, JOINT, 0, b"x", done=True)

    assert decode(encode(chunk)) == chunk
    assert_rejected(encode(chunk._replace(last_included_term=4)), "higher than the message term")


def test_oversized_chunk_is_rejected():
    chunk = InstallSnapshot(0, 1, 2, 3, 9, 2, JOINT, 0, bytes(ENTRY_BYTES_MAX + 1), done=True)

    assert_rejected(msgpack.packb((TAGS[InstallSnapshot], *chunk)), "malformed")


@pytest.mark.parametrize(
    "message",
    [
        AppendEntries(0, 1, 2, 3, 4, 2, 1, (Entry(3, COMMAND, bytes(ENTRY_BYTES_MAX + 1)),)),
        InstallSnapshot(0, 1, 2, 3, 9, 2, JOINT, 0, bytes(ENTRY_BYTES_MAX + 1), done=True),
    ],
    ids=["entry", "chunk"],
)
def test_encoding_an_oversized_payload_fails(message):
    """Peers would reject the message, and the sender would retry it forever."""
    with pytest.raises(AssertionError):
        encode(message)


# Invalid entries.


@pytest.mark.parametrize(
    "entry",
    [
        *(5, None, b"abc", "abc", [], [2, COMMAND], [2, COMMAND, b"", 0], {2: 0}),
        *([True, COMMAND, b""], [2.0, COMMAND, b""], [b"2", COMMAND, b""], [None, COMMAND, b""]),
        *([2, False, b""], [2, None, b""], [2, 0.0, b""], [2, [0], b""]),
        *([2, COMMAND, "xy"], [2, COMMAND, None], [2, COMMAND, [1]], [2, COMMAND, 0]),
    ],
    ids=repr,
)
def test_malformed_entry_is_rejected(entry):
    assert_rejected(append([2, COMMAND, b""], entry, [2, COMMAND, b""]))


@pytest.mark.parametrize("term", [-1, 0, 2**63])
def test_entry_term_out_of_range_is_rejected(term):
    """§5.1: terms begin at 1."""
    assert_rejected(append([term, COMMAND, b""]), "term is out of range")


def test_entry_term_above_message_term_is_rejected():
    """§5.3: a leader cannot have entries from a term later than its own."""
    last_entry = [4, COMMAND, b""]

    assert decode(append(last_entry, term=4))
    assert_rejected(append([2, COMMAND, b""], last_entry, term=3), "higher than the message term")


def test_decreasing_entry_terms_are_rejected():
    assert_rejected(append([2, COMMAND, b""], [1, COMMAND, b""]), "decreases")


def test_entry_term_below_prev_log_term_is_rejected():
    """§5.3: appending the entry would make the terms in the log decrease."""
    message = AppendEntries(0, 1, 2, 3, 7, 2, 5, (Entry(2, COMMAND, b""),))

    assert decode(encode(message)) == message
    assert_rejected(encode(message._replace(prev_log_term=3)), "lower than prev_log_term")


@pytest.mark.parametrize("kind", [-1, 3, 2**63])
def test_unknown_entry_kind_is_rejected(kind):
    """An entry that cannot be applied must not be acknowledged."""
    assert_rejected(append([2, kind, b""]), "unknown entry kind")


def test_oversized_entry_is_rejected():
    assert_rejected(append([2, COMMAND, bytes(ENTRY_BYTES_MAX + 1)]), "size limit")


def test_too_many_entries_are_rejected():
    assert_rejected(append(*[[2, COMMAND, b""]] * (ENTRIES_MAX + 1)), "malformed")


def test_noop_with_a_payload_is_rejected():
    assert_rejected(append([2, NOOP, b"x"]), "no-op")


@pytest.mark.parametrize(
    "payload", [b"", b"x", b"\x95\x90\x90\x90\x90", b"\x80", encode_membership(Membership())]
)
def test_membership_entry_with_invalid_payload_is_rejected(payload):
    """§6: a membership takes effect on append, so it must be validated before that."""
    assert_rejected(append([2, MEMBERSHIP, payload]))


# Invalid memberships.


@pytest.mark.parametrize(
    "value",
    [
        *(5, None, b"12345", [], [[1]], [[1], [], [], []], [[1], [], [], [], [], []]),
        *([[1], [], [], [], None], [[1], [], [], [], b""], [[1], [], [], [], {}]),
        *([[0], [], [], [], []], [[-1], [], [], [], []], [[2**63], [], [], [], []]),
        *([[True], [], [], [], []], [[1.0], [], [], [], []], [[[1]], [], [], [], []]),
    ],
    ids=repr,
)
def test_malformed_membership_is_rejected(value):
    with pytest.raises(CodecError):
        decode_membership(msgpack.packb(value))


@pytest.mark.parametrize(
    ("membership", "error"),
    [
        (Membership((2, 1)), "sorted and unique"),
        (Membership((1, 1)), "sorted and unique"),
        (Membership((1,), removed=(9, 8)), "sorted and unique"),
        (Membership(tuple(range(1, MEMBERS_MAX + 2))), f"more than {MEMBERS_MAX} members"),
        (
            Membership((1,), learners=tuple(range(2, MEMBERS_MAX + 2))),
            f"more than {MEMBERS_MAX} members",
        ),
        (Membership(learners=(1,)), "no voters"),
        (Membership(outgoing=(1,)), "no voters"),
        (Membership((1, 2), learners=(2,)), "both a learner and a voter"),
        (Membership((1,), outgoing=(1, 2), learners=(2,)), "both a learner and a voter"),
        (Membership((1,), learners_next=(2,)), "learners_next"),
        (Membership((1, 2), outgoing=(1, 2), learners_next=(2,)), "learners_next"),
        (Membership((1, 2), removed=(2,)), "removed server"),
        (Membership((1,), learners=(2,), removed=(2,)), "removed server"),
        (Membership((1,), (1, 2), learners_next=(2,), removed=(2,)), "removed server"),
    ],
    ids=repr,
)
def test_inconsistent_membership_is_rejected(membership, error):
    snapshot = InstallSnapshot(0, 1, 2, 3, 9, 2, membership, 0, b"", done=True)

    assert error in membership_error(membership)
    assert_rejected(encode(snapshot), error)
    assert_rejected(append([2, MEMBERSHIP, msgpack.packb(membership)]), error)


def test_too_many_removed_ids_are_rejected():
    membership = Membership((REMOVED_MAX + 2,), removed=tuple(range(1, REMOVED_MAX + 2)))

    assert f"{REMOVED_MAX} removed IDs" in membership_error(membership)
    with pytest.raises(CodecError, match="malformed"):
        decode_membership(msgpack.packb(membership))


def test_outgoing_voter_may_already_be_removed():
    """Thesis §4.3: the old majority still counts until joint consensus ends."""
    membership = Membership(voters=(1, 2), outgoing=(1, 2, 3), removed=(3,))

    assert not membership_error(membership)


def test_encoding_an_invalid_message_fails_an_assertion():
    too_many = tuple(Entry(2, COMMAND, b"") for _ in range(ENTRIES_MAX + 1))
    too_large = tuple(Entry(2, COMMAND, bytes(ENTRY_BYTES_MAX)) for _ in range(2))

    for entries in (too_many, too_large):
        with pytest.raises(AssertionError):
            encode(AppendEntries(0, 1, 2, 3, 0, 0, 0, entries))
    with pytest.raises(AssertionError, match="both a learner and a voter"):
        encode_membership(Membership((1,), learners=(1,)))


# Hostile input.


@pytest.mark.parametrize("prefix", ["", "95", "95 0e", "99 05 00 01 02 03 00 00 00"])
@pytest.mark.parametrize("length_marker", ["dd", "df", "c6", "db", "c9"])
def test_huge_declared_length_allocates_nothing(prefix, length_marker):
    """A few bytes that declare a 4 GiB value must cost less than 64 KiB to reject."""
    frame = bytes.fromhex(prefix + length_marker + "ffffffff" + "00")

    assert peak_memory_to_reject(frame) < 64 * 1024


@pytest.mark.parametrize("prefix", ["dc1000", "91", "99050001020300000091"])
@pytest.mark.parametrize("depth", [1_000, 1_024, 100_000])
def test_deep_nesting_is_rejected_with_bounded_memory(prefix, depth):
    frame = bytes.fromhex(prefix) * depth

    assert peak_memory_to_reject(frame) < 64 * 1024


def test_parsing_stops_at_the_first_map_or_extension():
    """Parsing a megabyte of empty maps to the end would take 70 MB."""
    for bad_value in (b"\x80", b"\xc7\x00\x05"):
        block = b"\xdc\x10\x00" + bad_value * 4096
        frame = b"\xdc\x01\x00" + block * 256

        cost = peak_memory_to_reject(frame)

        assert cost < 2 * len(frame)


@pytest.mark.parametrize("seed", range(4))
def test_mutated_frames_decode_or_raise_codec_error(seed):
    random = Random(seed)
    frames = [encode(message) for message in MESSAGES]

    valid = sum(is_message(mutated(random, random.choice(frames))) for _ in range(6_000))

    assert 500 < valid < 4_500, "the mutations should fall on both sides of the checks"


@pytest.mark.parametrize("seed", range(4))
def test_random_bytes_decode_or_raise_codec_error(seed):
    """Some inputs get a valid prefix, so that they reach the field checks."""
    random = Random(seed)

    for _ in range(2_500):
        frame = encode(random.choice(MESSAGES))
        prefix = frame[: random.choice([0, 0, 2, 6, len(frame)])]
        is_message(prefix + random.randbytes(random.randrange(40)))


@pytest.mark.parametrize("seed", range(4))
def test_mutated_memberships_decode_or_raise_codec_error(seed):
    """Memberships read from disk are validated like those from a peer."""
    random = Random(seed)

    for _ in range(2_500):
        try:
            membership = decode_membership(mutated(random, encode_membership(JOINT)))
        except CodecError:
            continue
        assert_same(decode_membership(encode_membership(membership)), membership)


# Helpers.


def assert_same(actual: object, expected: object) -> None:
    """Assert equal values and types. Equality alone does not distinguish NamedTuples."""
    assert actual == expected
    assert repr(actual) == repr(expected)


def assert_rejected(data: bytes, reason: str | None = None) -> None:
    """Assert that decoding raises a CodecError that matches `reason`."""
    with pytest.raises(CodecError, match=reason):
        decode(data)


def is_message(data: bytes) -> bool:
    """Return whether the bytes decode, and if so assert that the message round-trips."""
    try:
        message = decode(data)
    except CodecError:
        return False
    assert_same(decode(encode(message)), message)
    return True


def peak_memory_to_reject(data: bytes) -> int:
    tracemalloc.start()
    try:
        assert_rejected(data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def frame_of(*array: object) -> bytes:
    return bytes(msgpack.packb(array, datetime=False))


def frame_with(message: PeerMessage, position: int, value: object) -> bytes:
    """Return the message's frame with the field at `position` replaced by `value`."""
    return frame_of(TAGS[type(message)], *message[:position], value, *message[position + 1 :])


def append(*entries: object, term: int = 3) -> bytes:
    """Return an AppendEntries frame with these entries, which need not be valid."""
    return frame_of(TAGS[AppendEntries], 0, 1, 2, term, 0, 0, 0, entries)


def mutated(random: Random, frame: bytes) -> bytes:
    """Return the frame with one or two random mutations."""
    for _ in range(random.randint(1, 2)):
        position = random.randrange(len(frame))
        before, byte, after = frame[:position], frame[position], frame[position + 1 :]
        mutations = (
            bytes([byte ^ 1 << random.randrange(8)]),
            random.randbytes(1),
            random.choice(TOKENS),
            random.choice(TOKENS) + bytes([byte]),
            random.randbytes(random.randrange(4)) + bytes([byte]),
            b"",
        )
        frame = before + random.choice(mutations) + after[random.choice((0, 0, 0, 1)) :]
    return frame


TOKENS = [
    *(bytes([prefix]) for prefix in range(0x80, 0x100)),
    *map(bytes.fromhex, ("c400", "c40178", "c600000000", "c6ffffffff", "cc80", "cd0100")),
    *map(bytes.fromhex, ("cf7fffffffffffffff", "cf8000000000000000", "d3ffffffffffffffff")),
    *map(bytes.fromhex, ("d40000", "d6ff00000000", "dc0000", "dcffff", "ddffffffff", "de0000")),
    *map(bytes.fromhex, ("9101", "9301c400", "93010000", "a178", "ca00000000", "ce00010000")),
]
"""Mutation fragments: every msgpack type marker, and values at the edges of each range."""

ids = st.integers(1, INTEGER_MAX) | st.integers(1, 9)
numbers = st.integers(0, INTEGER_MAX)


@st.composite
def memberships(draw: st.DrawFn) -> Membership:
    """Generate a valid membership."""
    roles = [
        ("voters",),
        ("voters", "outgoing"),
        ("outgoing",),
        ("outgoing", "learners_next"),
        ("outgoing", "removed"),
        ("learners",),
        ("removed",),
    ]
    first, *others = draw(st.lists(ids, min_size=1, max_size=12, unique=True))
    roles_by_server = {first: ("voters",)} | {
        other: draw(st.sampled_from(roles)) for other in others
    }
    return Membership(
        *(
            tuple(
                sorted(server for server, assigned in roles_by_server.items() if role in assigned)
            )
            for role in Membership._fields
        )
    )


@st.composite
def entry_slices(draw: st.DrawFn, prev_log_term: int, term: int) -> tuple[Entry, ...]:
    """Generate entries whose terms are non-decreasing and within `[prev_log_term, term]`."""
    terms = draw(st.lists(st.integers(max(1, prev_log_term), term), max_size=6)) if term else []
    payloads = {
        COMMAND: st.binary(max_size=300),
        NOOP: st.just(b""),
        MEMBERSHIP: memberships().map(encode_membership),
    }
    kinds = [draw(st.sampled_from(sorted(payloads))) for _ in terms]
    return tuple(
        Entry(term, kind, draw(payloads[kind]))
        for term, kind in zip(sorted(terms), kinds, strict=True)
    )


@st.composite
def messages(draw: st.DrawFn, message_type: Callable[..., PeerMessage]) -> PeerMessage:
    """Generate a valid message of the given type."""
    strategies: dict[Any, st.SearchStrategy[Any]] = {
        **dict.fromkeys(("source", "target", "transferee"), ids),
        "group": st.integers(0, GROUP_MAX),
        "with_space": st.lists(ids, max_size=3).map(tuple),
        "writers": st.lists(ids, max_size=3).map(tuple),
        int: numbers,
        bool: st.booleans(),
        bytes: st.binary(min_size=1, max_size=300),
        Membership: memberships(),
    }
    fields: dict[str, Any] = {}
    for name, kind in get_type_hints(message_type).items():
        if name == "entries":
            fields[name] = draw(entry_slices(fields["prev_log_term"], fields["term"]))
        elif name in {"prev_log_term", "last_included_term"}:
            fields[name] = draw(st.integers(0, fields.get("term", INTEGER_MAX)))
        else:
            fields[name] = draw(strategies[name if name in strategies else kind])
    return message_type(**fields)
