"""The API behind the web page's key browser. Keys and values are sent as base64.

The key browser uses stale reads, so it also works without a leader. Requests for keys take the name
of a `space`.
"""

from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from typing import Any

from ...client import (
    AsyncClerk,
    Compacted,
    Consistency,
    Item,
    KvorumError,
    PermissionDenied,
    Target,
    op,
)
from ...kv.clerk.op.requests import list_leases, read_changes
from ...kv.clerk.op.results import ScopedPage
from ...kv.clerk.op.values import key_range
from .live import from_base64, server_sent_event, to_base64

STALE: Consistency = "stale"
TIMEOUT_S = 3.0

LIMIT_MAX = 1_000
LIST_PAGES_MAX = 10
"""The most pages read for one key list. A page holds about 512 KiB, or one larger value."""

PREVIEW_BYTES = 96
"""How many bytes of each value are included in a list of keys."""

VALUE_BYTES = 65_536
"""How many bytes of a value are sent for a single key, unless the page requests the full value."""


HISTORY_PAGES_MAX = 20
REVISIONS_MAX = 100
LEASES_MAX = 100
KEYS_PER_LEASE = 3

Query = Mapping[str, str]

KeyRange = tuple[bytes, bytes]


class KeyBrowser:
    """Serves the page's requests for keys and leases."""

    def __init__(self, target: Target) -> None:
        self._clerk = AsyncClerk(target, timeout=TIMEOUT_S)

    async def spaces(self) -> dict[str, Any]:
        """List the named spaces."""
        spaces = await self._clerk.spaces(consistency=STALE)
        return {"items": [{"name": space.name, "sharded": space.sharded} for space in spaces]}

    async def keys(self, query: Query) -> dict[str, Any]:
        """List one page of the keys under a prefix, together with their total count.

        The query parameters are `prefix`, `limit` (the page size) and `after` (the last key of the
        previous page).
        """
        start, end = key_range(_bytes_parameter(query, "prefix"))
        after = _bytes_parameter(query, "after")
        limit = min(int(query.get("limit", "100")), LIMIT_MAX)
        list_start = max(start, after + b"\0") if after else start
        is_empty = end and list_start >= end
        space = self._space(query)
        items, remaining = await _list(space, None if is_empty else (list_start, end), limit)
        return await _count(space, start, end) | {"items": items, "more": remaining is not None}

    async def key(self, query: Query) -> dict[str, Any] | None:
        """Return a key at `revision` (default: latest) with its history, or None if not found."""
        key, revision = from_base64(query["key"]), int(query.get("revision", "0"))
        space = self._space(query)
        item = await space.lookup(key, revision=revision, consistency=STALE)
        if item is None:
            return None
        revisions = await _revisions(space, key, item.mod_revision)
        if item.mod_revision not in dict(revisions):
            revisions.append((item.mod_revision, len(item.value)))
        value_bytes = None if query.get("full") else VALUE_BYTES
        return _item_json(item, value_bytes) | {
            "revisions": sorted(revisions),
            "has_ttl": bool(item.deadline_ms),
            "remaining_s": await _remaining_s(space, item),
        }

    def watch(self, query: Query) -> AsyncGenerator[bytes]:
        """Stream changes under `prefix` as server-sent events. Ends if the watch fails.

        An invalid query raises ValueError at once, while the response can still report it.
        """
        prefix = _bytes_parameter(query, "prefix")
        return self._changes(self._space(query), prefix, is_named=bool(query.get("space")))

    async def leases(self) -> dict[str, Any]:
        """Return the first `LEASES_MAX` leases, each with a few of its unsharded keys."""
        lease_ids = await self._clerk.call(list_leases(consistency=STALE))
        items = [
            {
                "lease": str(lease_id),  # a string, because JavaScript numbers have 53 bits
                "ttl_s": lease.ttl,
                "remaining_s": round(lease.remaining, 1),
                "key_count": len(lease.keys),
                "keys": [to_base64(key) for key in lease.keys[:KEYS_PER_LEASE]],
            }
            for lease_id in lease_ids[:LEASES_MAX]
            if (
                lease := await self._clerk.call(
                    op.time_to_live(lease_id, sharded=False, consistency=STALE)
                )
            )
        ]
        return {"items": items}

    async def check_auth_disabled(self, *, fail_closed: bool) -> None:
        """Check that authentication is disabled, since the web page has no login.

        Raises:
            PermissionDenied: Authentication is enabled.
            KvorumError: The check itself failed, for example because no node responded. Such errors
                are ignored unless `fail_closed` is set.
        """
        try:
            await self._revision()
        except KvorumError as error:
            if fail_closed or isinstance(error, PermissionDenied):
                raise

    def close(self) -> None:
        """Close the connections to the nodes."""
        self._clerk.close()

    async def _changes(
        self, space: AsyncClerk, prefix: bytes, *, is_named: bool
    ) -> AsyncGenerator[bytes]:
        with suppress(KvorumError):  # the page reconnects
            # The regions of a sharded space have no common revision to start from.
            revision = None if is_named else await self._revision(prefix)
            async with space.watch(prefix, after=revision) as watch:
                async for event in watch:
                    value = event.value or b""
                    yield server_sent_event(
                        {
                            "key": to_base64(event.key),
                            "revision": event.revision,
                            "deleted": event.is_delete,
                            "created": event.is_create,
                            "size": len(value),
                            "value": to_base64(value[:PREVIEW_BYTES]),
                        }
                    )

    def _space(self, query: Query) -> AsyncClerk:
        return self._clerk.space(query.get("space", ""))

    async def _revision(self, prefix: bytes = b"") -> int:
        request = read_changes(*key_range(prefix), consistency=STALE)
        return (await self._clerk.call(request)).revision


async def _list(
    space: AsyncClerk, remaining: KeyRange | None, limit: int
) -> tuple[list[dict[str, Any]], KeyRange | None]:
    """Read up to `limit` keys from a range, and return them with the range still unread.

    Fewer keys are returned if their values are large.
    """
    items: list[dict[str, Any]] = []
    pages = 0
    while remaining is not None and len(items) < limit and pages < LIST_PAGES_MAX:
        request = op.page(*remaining, limit=limit - len(items), consistency=STALE)
        page = await space.call(request)
        items += [_item_json(item, PREVIEW_BYTES) for item in page.items]
        remaining = page.rest
        # A page also ends where its region does, and many regions in a row can be empty.
        if page.items or not isinstance(page, ScopedPage):
            pages += 1
    return items, remaining


async def _count(space: AsyncClerk, start: bytes, end: bytes) -> dict[str, Any]:
    request = op.with_revision(op.count(start=start, end=end, consistency=STALE))
    revision, count = await space.call(request)
    return {"revision": revision, "count": count}


async def _remaining_s(space: AsyncClerk, item: Item) -> float | None:
    """Return what is left of an item's TTL, or None if it has none or the key has changed since.

    This is an upper bound, because a follower's clock advances only with the log.
    """
    if not item.deadline_ms:
        return None
    is_current = op.mod_revision(item.key) == item.mod_revision
    outcome = await space.call(op.txn([is_current], [op.ttl(item.key)], consistency=STALE))
    return outcome.results[0] if outcome.succeeded else None


async def _revisions(space: AsyncClerk, key: bytes, known: int) -> list[tuple[int, int | None]]:
    """Return a key's recent history as `(revision, value size)` pairs, oldest first.

    The size is None for a revision that deleted the key. `known` is a revision at which the key is
    known to have been written, so an empty page of history before it does not end the search.
    """
    revisions: list[tuple[int, int | None]] = []
    after = 1
    for _ in range(HISTORY_PAGES_MAX):
        try:
            page = await space.call(read_changes(key, key + b"\0", after, consistency=STALE))
        except Compacted as error:
            after = error.limit - 1
            continue
        revisions += [
            (event.revision, None if event.value is None else len(event.value))
            for event in page.events
        ]
        # A region that has been split returns its part of the history, even if that is empty.
        if page.revision == after or (not page.events and page.revision >= known):
            break
        after = page.revision
    return revisions[-REVISIONS_MAX:]


def _item_json(item: Item, value_bytes: int | None) -> dict[str, Any]:
    return {
        "key": to_base64(item.key),
        "value": to_base64(item.value[:value_bytes]),
        "version": item.version,
        "create_revision": item.create_revision,
        "mod_revision": item.mod_revision,
        "lease": str(item.lease) if item.lease else 0,
        "size": len(item.value),
    }


def _bytes_parameter(query: Query, name: str) -> bytes:
    """Read a query parameter given either as text (`prefix`) or as base64 (`prefix64`)."""
    if f"{name}64" in query:
        return from_base64(query[f"{name}64"])
    return query.get(name, "").encode()
