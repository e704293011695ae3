"""Hypothesis strategies for the operations of the state machine."""

from functools import cache
from typing import Any

from hypothesis import strategies as st

from kvorum.messages.client import Operation

a_key = st.sampled_from([b"a", b"a\0", b"aa", b"b", b"ba", b"c", b"\xff", b"\xff\xff", b"b" * 500])
a_bound = st.just(b"") | a_key
a_name = st.sampled_from([b"", b"one", b"two", b"three"])
a_space = st.none() | st.none() | st.none() | a_name
in_space = st.tuples(a_space)
a_lease = st.integers(0, 3)
a_node = st.integers(1, 3)
an_offset = st.sampled_from([0, 0, 1, 2])
a_time = st.integers(0, 9)
a_value = st.sampled_from([b"", b"1", b"-22", b"x"])
a_range = st.tuples(a_bound, a_bound) | a_key.map(lambda key: (key, key + b"\0"))


def one_of(*numbers: int) -> st.SearchStrategy[int]:
    return st.sampled_from(numbers)


def an_array(number: int, *fields: st.SearchStrategy[Any]) -> st.SearchStrategy[Operation]:
    """Return a strategy for operations with this opcode and these fields."""
    return st.tuples(st.just(number), *fields)


def flat(*groups: st.SearchStrategy[tuple[Any, ...]]) -> st.SearchStrategy[tuple[Any, ...]]:
    """Return a strategy for the concatenation of several tuples."""
    return st.tuples(*groups).map(lambda drawn: sum(drawn, ()))


@cache
def a_revision(compacted: int, revision: int) -> st.SearchStrategy[int]:
    """Return a strategy for 0, the readable revisions, and their neighbors."""
    return st.just(0) | st.integers(max(0, compacted - 1), revision + 1)


@cache
def a_read(compacted: int, revision: int) -> st.SearchStrategy[Operation]:
    """Return a strategy for the reads that a transaction may contain."""
    read_revision = a_revision(compacted, revision)
    filters = st.tuples(*[st.just(0) | st.just(0) | st.integers(0, revision)] * 4)
    options = st.integers(0, 3) | st.integers(0, 127)
    return (
        an_array(20, a_key, read_revision, an_offset, a_space)
        | an_array(21, a_key, read_revision, an_offset, a_space)
        | an_array(25)
        | an_array(26, a_lease, st.just(1), st.just(0), st.just(b""))
        | an_array(27, a_lease)
        | an_array(28)
        | an_array(30, a_key, a_space)
        | an_array(31)
        | flat(
            an_array(22),
            a_range,
            st.tuples(read_revision, st.integers(0, 5), options),
            filters,
            st.tuples(an_offset, a_space),
        )
        | flat(an_array(23), a_range, st.tuples(read_revision, an_offset, a_space))
    )


@cache
def a_light_write(compacted: int) -> st.SearchStrategy[Operation]:
    """Return a strategy for the writes that may share a request."""
    a_ttl, options = one_of(0, 0, 0, 2, 5), one_of(0, 0, 1, 2, 3, 6)
    return (
        st.just((0,))
        | an_array(1, a_key, a_value, a_space)
        | an_array(1, a_key, a_value, a_space)
        | an_array(2, a_key, a_value, a_space)
        | an_array(3, a_key, a_space)
        | an_array(4, a_key, one_of(-3, 0, 1, 2**62), a_ttl, a_space)
        | an_array(29, a_key, a_time, a_space)
        | an_array(19, one_of(1, 2, 2), st.just(0), one_of(0, 0, 1))
        | an_array(5, st.integers(0, compacted + 3), st.none())
        | an_array(6, a_name, st.integers(0, 5), one_of(1, 9))
        | an_array(6, a_name, st.integers(0, 5), one_of(1, 9))
        | an_array(7, a_name)
        | an_array(14, st.integers(0, compacted + 12) | st.just(2**62 + 1))
        | an_array(8, a_lease, a_time, st.sampled_from((0, 8)))
        | an_array(11, a_node, a_value, a_value, a_value, st.integers(0, 1), st.just(0))
        | an_array(12, a_node, st.just(0))
        | an_array(13, a_lease)
        | an_array(9, st.lists(a_lease, max_size=3).map(tuple))
        | an_array(10, a_key, a_value, a_lease, a_ttl, options, a_space)
        | an_array(10, a_key, a_value, a_lease, a_ttl, options, a_space)
    )


@cache
def a_compare(compacted: int, revision: int) -> st.SearchStrategy[tuple[Any, ...]]:
    value_compare = st.tuples(st.just(0), one_of(0, 1, 2, 3), a_range, a_value)
    number_compare = st.tuples(
        one_of(1, 2, 3, 4), one_of(0, 1, 2, 3), a_range, one_of(0, 1, 2) | st.integers(0, revision)
    )
    unchanged = st.tuples(st.just(5), st.just(0), a_range, a_revision(compacted, revision))
    return st.tuples(value_compare | number_compare | unchanged, a_space).map(
        lambda drawn: (*drawn[0][:2], *drawn[0][2], drawn[0][3], drawn[1])
    )


@cache
def a_heavy_write(compacted: int, revision: int, depth: int = 2) -> st.SearchStrategy[Operation]:
    """Return a strategy for the writes that need a request of their own."""
    parts = a_light_write(compacted) | a_read(compacted, revision)
    if depth:
        parts |= a_heavy_write(compacted, revision, depth - 1)
    branch = st.lists(parts, max_size=4).map(tuple)
    compares = st.lists(a_compare(compacted, revision), max_size=2).map(tuple)
    a_transaction = an_array(16, compares, branch, branch)
    a_deletion = flat(an_array(17), a_range, in_space)  # rare, or no keys would be left
    a_revocation = an_array(18, a_lease)
    a_limit = st.integers(0, 3)
    a_move = flat(an_array(49), a_range, st.tuples(a_key, a_limit, st.integers(0, 1), a_space))
    a_move |= flat(an_array(58), a_range, st.tuples(a_limit, a_space))
    return a_transaction | a_transaction | a_transaction | a_deletion | a_revocation | a_move
