"""The browser for keys: it reads as any clerk does, what the nearest node has.

So it also shows the keys of a cluster in which nobody leads. Where only known users are served, it
shows none, as the page knows no users. Keys and values are bytes, and travel as base64.
"""

from base64 import b64decode, b64encode
from collections.abc import AsyncGenerator, Mapping
from typing import Any

from ...client import Consistency, Target, op
from ...client.async_clerk import AsyncClerk
from ...client.errors import Compacted, KvorumError, PermissionDenied
from ...kv.client.op import Item, count_page, key_range
from ...kv.commands.scan import PAGE_STEPS
from .live import event_of

LEVEL: Consistency = "stale"
TIMEOUT_S = 3.0
LIMIT_MAX = 1_000
LIST_PAGES_MAX = 10
"""The most pages that are read for one list; each has half a megabyte, or one value."""

SAMPLE_BYTES = 96
"""How much of each value a list shows."""

VALUE_BYTES = 65_536
"""How much of a value is sent, unless the page asks for all of it."""

COUNTED_MAX = 10 * PAGE_STEPS
"""Counting keys stops here, as it costs the node time; the page then shows a lower bound."""

PAGES_MAX = 20
REVISIONS_MAX = 100
"""How many of a key's latest revisions are listed."""

LEASES_MAX, KEYS_TOLD = 100, 3
"""How many leases are listed, and how many keys of each."""

Query = Mapping[str, str]

Rest = tuple[bytes, bytes] | None
"""The range of keys that is left; None: nothing."""


class KeyBrowser:
    """Answers what the page asks about keys and leases."""

    def __init__(self, target: Target) -> None:
        self._clerk = AsyncClerk(target._replace(credentials=None), timeout=TIMEOUT_S)

    async def keys(self, query: Query) -> dict[str, Any]:
        """The first keys with a prefix, or those after a key, and how many there are in all."""
        low, high = key_range(_bytes_in(query, "prefix"))
        after = _bytes_in(query, "after")
        limit = min(int(query.get("limit", "100")), LIMIT_MAX)
        first = max(low, after + b"\0") if after else low
        rest = (first, high) if not high or first < high else None
        listed, rest = await self._list(rest, limit)
        count, is_all, revision = await self._count(low, high)
        told = {"revision": revision, "count": count, "counted_all": is_all}
        return told | {"items": listed, "more": rest is not None}

    async def key(self, query: Query) -> dict[str, Any] | None:
        """A key, now or at a revision, and its revisions; None where there is none."""
        key, revision = b64decode(query["key"]), int(query.get("revision", "0"))
        item = await self._clerk.lookup(key, revision=revision, consistency=LEVEL)
        if item is None:
            return None
        shown = item.value if query.get("whole") else item.value[:VALUE_BYTES]
        revisions = await self._revisions(key)
        if item.mod_revision not in [changed for changed, *_ in revisions]:
            revisions.insert(0, (item.mod_revision, len(item.value)))
        return _facts(item) | {"value": _text(shown), "revisions": sorted(revisions)}

    async def changes(self, query: Query) -> AsyncGenerator[bytes, None]:
        """What is changed among the keys with a prefix, from now on."""
        now = (await self._clerk.call(op.changes(consistency=LEVEL))).revision
        async for event in self._clerk.watch(_bytes_in(query, "prefix"), after=now):
            value = event.value or b""
            what = {"deleted": event.is_delete, "created": event.is_create, "size": len(value)}
            told = {"key": _text(event.key), "revision": event.revision} | what
            yield event_of(told | {"value": _text(value[:SAMPLE_BYTES])})

    async def leases(self) -> dict[str, Any]:
        """The first leases, each with its first keys."""
        numbers = await self._clerk.call(op.leases(consistency=LEVEL))
        items = []
        for number in numbers[:LEASES_MAX]:
            if left := await self._clerk.time_to_live(number, consistency=LEVEL):
                times = {"lasts_s": left.ttl, "left_s": round(left.remaining, 1)}
                keys = {"keys": len(left.keys), "first": list(map(_text, left.keys[:KEYS_TOLD]))}
                items.append({"lease": str(number)} | times | keys)
        return {"items": items}

    async def check_open(self, *, needs_answer: bool) -> None:
        """PermissionDenied unless this cluster serves everybody: the page has no user."""
        try:
            await self._clerk.call(op.changes(consistency=LEVEL))
        except KvorumError as error:
            if needs_answer or isinstance(error, PermissionDenied):
                raise

    def close(self) -> None:
        """Ask nothing more."""
        self._clerk.close()

    async def _list(self, rest: Rest, limit: int) -> tuple[list[dict[str, Any]], Rest]:
        """The first keys, fewer if their values are very long, and the range that is left."""
        listed: list[dict[str, Any]] = []
        for _ in range(LIST_PAGES_MAX):
            if rest is None or len(listed) >= limit:
                break
            page = await self._clerk.call(
                op.page(*rest, limit=limit - len(listed), consistency=LEVEL)
            )
            listed += [
                _facts(item) | {"value": _text(item.value[:SAMPLE_BYTES])} for item in page.items
            ]
            rest = page.rest
        return listed, rest

    async def _count(self, first: bytes, last: bytes) -> tuple[int, bool, int]:
        """How many keys there are, whether these are all, and at which revision."""
        count, revision = 0, 0
        rest: Rest = (first, last)
        while rest and count < COUNTED_MAX:
            counted = await self._clerk.call(
                count_page(*rest, revision=revision, consistency=LEVEL)
            )
            revision, rest, count = counted.revision, counted.rest, count + counted.keys
        return count, rest is None, revision

    async def _revisions(self, key: bytes) -> list[tuple[int, int | None]]:
        """Each revision that is kept, with its size; None: the key was deleted."""
        found: list[tuple[int, int | None]] = []
        after = 1
        for _ in range(PAGES_MAX):
            try:
                news = await self._clerk.call(
                    op.changes(key, key + b"\0", after, consistency=LEVEL)
                )
            except Compacted as error:
                after = error.limit - 1
                continue
            for event in news.events:
                size = None if event.value is None else len(event.value)
                found.append((event.revision, size))
            if news.revision == after or not news.events:
                break
            after = news.revision
        return found[-REVISIONS_MAX:]


def _facts(item: Item) -> dict[str, Any]:
    return {
        "key": _text(item.key),
        "version": item.version,
        "created": item.create_revision,
        "modified": item.mod_revision,
        "lease": str(item.lease) if item.lease else 0,
        "size": len(item.value),
    }


def _bytes_in(query: Query, name: str) -> bytes:
    """A parameter's bytes: given as text, or as base64 if its name ends with 64."""
    if f"{name}64" in query:
        return b64decode(query[f"{name}64"])
    return query.get(name, "").encode()


def _text(value: bytes) -> str:
    return b64encode(value).decode()
