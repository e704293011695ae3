"""Mutants that skip validation in the peer codec (messages/codec.py)."""

from tests.mutants.mutant import mutants_in

in_codec = mutants_in("messages/codec.py")

MUTANTS = (
    in_codec(
        "tags-renumbered",
        "decoding",
        "RequestVote: 1,\n    RequestVoteReply: 2,",
        "RequestVote: 2,\n    RequestVoteReply: 1,",
        "During an upgrade, a node mistakes a vote for a vote request.",
        "tests/messages/test_codec.py::test_message_matches_golden_bytes",
    ),
    in_codec(
        "bool-accepted-as-int",
        "decoding",
        "Meta(ge=0, le=INTEGER_MAX)],",
        "Meta(ge=0, le=INTEGER_MAX)] | bool,",
        "A boolean is accepted as a term.",
        "tests/messages/test_codec.py::test_field_of_the_wrong_type_is_rejected",
    ),
    in_codec(
        "range-unchecked",
        "decoding",
        "Meta(ge=0, le=INTEGER_MAX)",
        "Meta(le=INTEGER_MAX)",
        "A negative index reads entries from the end of the log.",
        "tests/messages/test_codec.py::test_integer_out_of_range_is_rejected",
    ),
    in_codec(
        "server-id-zero-accepted",
        "decoding",
        "Meta(ge=1, ",
        "Meta(ge=0, ",
        "A message from the reserved ID 0 is treated as coming from a server.",
        "tests/messages/test_codec.py::test_integer_out_of_range_is_rejected",
    ),
    in_codec(
        "frame-unbounded",
        "decoding",
        "if len(data) > FRAME_BYTES_MAX:",
        "if len(data) > INTEGER_MAX:",
        "A hostile peer can force an arbitrarily large parse.",
        "tests/messages/test_codec.py::test_oversized_frame_is_rejected_before_parsing",
    ),
    in_codec(
        "array-unbounded",
        "decoding",
        "max_length=ENTRIES_MAX",
        "max_length=FRAME_BYTES_MAX",
        "A few bytes declare millions of items, and memory is allocated for them.",
        "tests/messages/test_codec.py::test_too_many_entries_are_rejected",
    ),
    in_codec(
        "entry-terms-decrease",
        "decoding",
        "term_min = term",
        "",
        "Entries with decreasing terms reach the core.",
        "tests/messages/test_codec.py::test_decreasing_entry_terms_are_rejected",
    ),
    in_codec(
        "entry-of-a-later-term",
        "decoding",
        "message.entries[-1].term > message.term:  # terms never decrease",
        "message.entries[-1].term > INTEGER_MAX:  # terms never decrease",
        "An entry from a future term blocks later leaders.",
        "tests/messages/test_codec.py::test_entry_term_above_message_term_is_rejected",
    ),
    in_codec(
        "membership-not-validated",
        "decoding",
        "    if error := membership_error(membership):\n        raise CodecError(error)\n",
        "",
        "A membership in which a server is both voter and learner reaches the core.",
        "tests/messages/test_codec.py::test_inconsistent_membership_is_rejected",
    ),
    in_codec(
        "unknown-kind-of-entry",
        "decoding",
        "elif kind != NOOP or payload:",
        "elif kind == NOOP and payload:",
        "An entry that this version cannot apply gets into its log.",
        "tests/messages/test_codec.py::test_unknown_entry_kind_is_rejected",
    ),
    in_codec(
        "parse-error-escapes",
        "decoding",
        "[1:])\n    except DecodeError as error:",
        "[1:])\n    except KeyError as error:",
        "A truncated frame crashes the actor that reads it.",
        "tests/messages/test_codec.py::test_invalid_or_truncated_msgpack_is_rejected",
    ),
)
