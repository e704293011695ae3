"""Reads several keys as of one moment, for `Clerk.get_many`."""

from collections.abc import Generator
from contextlib import suppress
from functools import partial
from typing import Any

from ..kv.clerk import op
from ..kv.clerk.op import Consistency, Request
from ..kv.clerk.op.values import Duration
from ..kv.clerk.txn_buffer import ATTEMPTS_MAX, confirmations
from ..kv.commands.validate import LIST_LENGTH_MAX
from .errors import Compacted, Conflict, KvorumError, TooLarge, check_one_shard
from .procedures import AnyTransport

Batches = Generator[list[Request[Any]], list[Any], list[Any]]
"""Yields batches of reads, receives their results, and returns the values."""


class GetMany:
    """One call of `get_many`. The client learns from the responses whether its space is sharded."""

    def __init__(
        self,
        transport: AnyTransport,
        space: bytes,
        keys: list[bytes],
        default: object,
        consistency: Consistency,
        timeout: Duration | None,
    ) -> None:
        self._transport = transport
        self._space = space
        self._keys = keys
        self._default = default
        self._consistency = consistency
        self._timeout = timeout
        self._get = partial(op.get, default=default, consistency=consistency, timeout=timeout)

    def at(self, revision: int) -> Batches:
        ranges = [(self._space, (key, key + b"\0")) for key in self._keys]
        try:
            values = yield [self._get(key, revision=revision) for key in self._keys]
        except KvorumError:  # such as `FutureRevision`, from a shard with another counter
            check_one_shard(self._transport.core, ranges)
            raise
        check_one_shard(self._transport.core, ranges)
        return values

    def latest(self) -> Batches:
        if self._count_shard_keys() > 1:
            return (yield from self._without_history())
        # The reads usually share a request. If a write came between them, repeat the older ones.
        results = yield [op.with_revision(self._get(key)) for key in self._keys]
        latest = max((result.revision for result in results), default=0)
        outdated = [index for index, one in enumerate(results) if one.revision < latest]
        shard_keys = self._count_shard_keys()
        if shard_keys > 1 or (shard_keys and outdated):
            return (yield from self._without_history())
        try:
            repeated = yield [self._get(self._keys[index], revision=latest) for index in outdated]
        except Compacted:
            return (yield from self._without_history())
        values = [result.result for result in results]
        for index, value in zip(outdated, repeated, strict=True):
            values[index] = value
        return values

    def _without_history(self) -> Batches:
        """Read in one transaction if the keys fit, or else read them and check for changes."""
        keys = self._keys
        timeout = self._timeout
        if len(keys) <= LIST_LENGTH_MAX:
            gets = map(self._get, keys)
            request = op.txn(then=gets, consistency=self._consistency, timeout=timeout)
            with suppress(TooLarge, Compacted):  # a large result needs the space's history
                (result,) = yield [request]
                return list(result.results)
        lookups = {key: op.with_revision(op.lookup(key, timeout=timeout)) for key in keys}
        for _ in range(ATTEMPTS_MAX):
            responses = yield list(lookups.values())
            found = dict(zip(lookups, responses, strict=True))
            items = {(self._space, key): (one.result, one.revision) for key, one in found.items()}
            with suppress(Compacted):  # a region has been split or merged
                checks = yield confirmations(items, [], timeout)
                if all(check.succeeded for check in checks):
                    in_order = (found[key].result for key in keys)
                    return [item.value if item else self._default for item in in_order]
        raise Conflict(f"the keys kept changing; read fewer at a time, at most {LIST_LENGTH_MAX:,}")

    def _count_shard_keys(self) -> int:
        """Return how many shard keys the keys have, or 0 if the space seems to be unsharded."""
        core = self._transport.core
        sharding = core and core.shards.sharding_of(self._space)
        return len(set(map(sharding.shard_key, self._keys))) if sharding else 0
