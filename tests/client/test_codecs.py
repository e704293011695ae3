"""Values pass through the clerk's codec on every path."""

import asyncio
from fractions import Fraction

import pytest

from kvorum import AsyncClerk, BatchFailed, Clerk, Codec, DecodeError, op

FRACTIONS = Codec(lambda value: str(value).encode(), lambda raw: Fraction(raw.decode()))

CASES = {
    "bytes": ("bytes", b"\xff", b"two", b""),
    "text": ("text", "grün", "two", ""),
    "json": ("json", {"user": ["ann", None]}, "two", None),
    "msgpack": ("msgpack", {1: b"\xff"}, b"two", None),
    "custom": (FRACTIONS, Fraction(1, 3), Fraction(2), None),
}


@pytest.fixture
def space(clerk):
    clerk.create_space("codecs")
    yield clerk.space("codecs")
    clerk.drop_space("codecs")


@pytest.mark.parametrize("name", CASES)
def test_values_round_trip_through_every_method(space, name):
    codec, one, two, empty = CASES[name]
    db = space.with_codec(codec)
    with db.watch(previous=True) as watch:
        assert db.create("a", one)
        db.put_many({"b": two})
        assert db.put("a", two, previous=True).value == one
        assert db.compare_and_set("a", two, one) and not db.compare_and_set("a", two, one)
        events = [next(watch) for _ in range(3)]

    assert [event.value for event in events] == [one, two, two]
    assert events[2].previous == events[0].item
    assert db.get("a") == db.lookup("a").value == db.sort()[0].value == one
    assert db.get_many(["a", "missing", "b"]) == [one, empty, two]
    assert [item.value for item in db.scan()] == [one, two]
    assert [item.value for item in db.scan(keys_only=True)] == [empty, empty]
    result = db.txn([op.value("a") == one], [op.txn(then=[op.put("c", two)]), op.get("c")])
    assert result.succeeded and result.results[1] == two
    assert db.batch([op.in_space("codecs", op.put("d", two)), op.get("a")])[1] == one
    db.transact(lambda txn: txn.put("e", txn.get("d")))
    assert db.transaction().scan("e") == [(b"e", two)]


@pytest.mark.parametrize("name", CASES)
def test_compare_and_set_accepts_what_get_returned_for_a_missing_key(space, name):
    codec, one, two, empty = CASES[name]
    db = space.with_codec(codec)

    assert (db.get("k"), db.get("k", 7)) == (empty, 7)
    assert db.compare_and_set("k", db.get("k"), one)
    assert not db.compare_and_set("k", empty, two) and not db.compare_and_set("k", None, two)


def test_a_stored_empty_value_matches_but_transaction_compares_follow_etcd(space):
    space.put("empty", "")
    as_json = space.with_codec("json")
    with as_json.watch(key="null") as watch:
        as_json.put("null", None)
        assert not next(watch).is_delete

    assert not space.compare_and_set("empty", None, "1")
    assert space.compare_and_set("empty", b"", "1") and as_json.compare_and_set("null", None, 1)
    assert not space.txn([op.value("missing") == b""]).succeeded


@pytest.mark.parametrize(("codec", "count"), [("bytes", b"5"), ("text", "5"), ("json", 5)])
def test_counters_read_back_under_the_codec(space, codec, count):
    db = space.with_codec(codec)
    assert (db.increment("n", 5), db.get("n")) == (5, count)


def test_increment_and_append_reject_codecs_that_they_would_corrupt(space):
    for codec in ("msgpack", FRACTIONS):
        with pytest.raises(TypeError, match="codec cannot read"):
            space.with_codec(codec).increment("n")
    for codec in ("json", "msgpack", FRACTIONS):
        with pytest.raises(TypeError, match="would corrupt"):
            space.with_codec(codec).txn(then=[op.append("n", "1")])
    assert space.count() == 0


def test_an_undecodable_value_fails_only_its_own_read(space):
    space.put_many({"bad": "{", "good": "1"})
    db = space.with_codec("json")
    with pytest.raises(DecodeError, match="json codec cannot decode the value of b'bad'"):
        db.get("bad")
    assert isinstance(db.submit(op.get("bad")).exception(30), DecodeError)
    with pytest.raises(BatchFailed) as failure:
        db.batch([op.get("bad"), op.get("good")])
    assert failure.value.results[1] == 1

    async def main() -> list[object]:
        async with AsyncClerk(space.target, codec="json", timeout=30) as other:
            return [
                *await asyncio.gather(other.get("bad"), other.get("good"), return_exceptions=True)
            ]

    bad, good = asyncio.run(main())
    assert isinstance(bad, DecodeError) and good == 1


@pytest.mark.parametrize(
    ("mark", "owner"),
    [
        ("lock", "lock or election"),
        ("semaphore", "semaphore"),
        ("queue", "queue"),
        ("job", "scheduler"),
        ("history", "scheduler"),
    ],
)
def test_an_undecodable_value_of_a_recipe_names_its_owner(space, mark, owner):
    space.put(f"orders//{mark}/1", "")

    with pytest.raises(DecodeError, match=f"belongs to the {owner} 'orders'.* such as 'orders-"):
        list(space.with_codec("json").scan("orders/"))


def test_an_elections_own_value_is_not_taken_for_a_stray_key(space):
    with space.election("primary", "not JSON"), pytest.raises(DecodeError) as raised:
        space.with_codec("json").election("primary").leader()

    assert str(raised.value).endswith("observers the same codec")


def test_an_undecodable_event_loses_no_other_in_its_batch(space):
    revision, *_ = space.txn(then=[op.put("a", "1"), op.put("b", "{"), op.put("c", "3")]).results
    with space.with_codec("json").watch(after=revision - 1) as watch:
        assert [event.value for event in watch.poll_batch(30)] == [1]
        with pytest.raises(DecodeError):
            watch.poll_batch(30)
        assert [event.value for event in watch.poll_batch(30)] == [3]


def test_unsupported_codecs_and_values_say_what_to_do(space):
    with pytest.raises(ValueError, match="codec must be 'bytes', 'text', 'json', 'msgpack' or"):
        Clerk(codec="pickle")  # type: ignore[call-overload]
    with pytest.raises(TypeError, match="create the clerk with codec='json'"):
        space.put("k", {"user": "ann"})


def test_compare_and_set_matches_an_equal_value_with_another_encoding(space):
    db = space.with_codec("json")
    space.put("k", '{"b": 1,  "a": 2}')

    assert not db.compare_and_set("k", {"a": 2}, "wrong")
    assert db.compare_and_set("k", {"a": 2, "b": 1}, "new")
    assert db.get("k") == "new"


@pytest.mark.parametrize(
    ("stored", "expected", "matches"),
    [
        (1, True, False),
        ({"paid": [False]}, {"paid": [0]}, False),
        ({1: "a"}, {True: "a"}, False),
        ({"a": True, "b": 1}, {"b": 1.0, "a": True}, True),
    ],
)
def test_compare_and_set_tells_booleans_from_numbers(clerk, stored, expected, matches):
    db = clerk.with_codec("msgpack")
    db.put("typed", stored)
    assert db.compare_and_set("typed", expected, "new") == matches
