"""Static type checks of the client API. `mypy --strict` checks this file; it is never run.

mypy reports an unused `type: ignore`, so each of them asserts that the line is rejected.
"""

import asyncio
from concurrent.futures import Future
from datetime import timedelta
from fractions import Fraction
from typing import Any, assert_type

from kvorum import AsyncClerk, Cache, Clerk, Codec, Event, Item, Watch, op


def values_follow_the_codec(fractions: Codec[Fraction]) -> None:
    assert_type(Clerk().get("a"), bytes)
    assert_type(Clerk().get("a", None), bytes | None)
    assert_type(Clerk().get_many(["a"], 0), list[bytes | int])
    assert_type(Clerk(codec="text").get("a"), str)
    assert_type(Clerk(codec="json"), Clerk[Any])
    assert_type(Clerk().with_codec("text").space("s").lookup("a"), Item[str] | None)
    db = Clerk(codec=fractions)
    assert_type(db.get("a"), Fraction | None)
    assert_type(next(db.scan()).value, Fraction)
    assert_type(next(db.watch()), Event[Fraction])
    assert_type(db.transaction().get("a", Fraction()), Fraction)
    assert_type(db.put("a", Fraction(1, 2), ttl=timedelta(minutes=1)), int)
    assert_type(db.delete("a", previous=True), Item[Fraction] | None)
    assert_type(db.submit(op.delete("a")), Future[bool])


async def async_methods_have_the_same_types(db: AsyncClerk) -> None:
    assert_type(await db.get("a"), bytes)
    assert_type(await asyncio.create_task(db.put("a", "1")), int)
    assert_type(db.submit(op.increment("a")), asyncio.Future[int])
    async with db.lease(10) as lease:
        await db.put("a", "1", lease=lease)


def value_types_are_invariant(db: Clerk[int], item: Item[int], event: Event[int]) -> None:
    _db: Clerk[object] = db  # type: ignore[assignment]
    _item: Item[object] = item  # type: ignore[assignment]
    _event: Event[object] = event  # type: ignore[assignment]
    _watch: Watch[object] = db.watch()  # type: ignore[assignment]
    _cache: Cache[object] = db.cache("prefix")  # type: ignore[assignment]


def mistakes_are_rejected(db: Clerk) -> None:
    db.get("a", None).decode()  # type: ignore[union-attr]
    db.scan(limt=3)  # type: ignore[call-arg]
    db.get("a", consistency="stael")  # type: ignore[call-overload]
    db.put("k", "v", 60)  # type: ignore[call-overload]
    db.put("k", {"user": "ann"})  # type: ignore[call-overload]
    db.set("k", "v")  # type: ignore[attr-defined]
    db.sort(by="size")  # type: ignore[arg-type]
    Clerk(codec="pickle")  # type: ignore[call-overload]
