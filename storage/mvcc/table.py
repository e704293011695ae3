"""An ordered table that can count any range of its rows quickly, and that detects damage.

Every row ends with a CRC-32 of its key and body, which reveals an altered row. That cannot reveal
a missing or outdated one, so the rows are also divided into *segments* of consecutive keys. Each
segment has a summary row with the number of its rows and the sum of their checksums. A scan reads
whole segments and checks them against their summaries, and a count adds up the summaries.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import islice, repeat
from math import inf
from operator import add, itemgetter, lt
from struct import Struct, unpack
from typing import NamedTuple
from zlib import crc32

import msgspec

from ...messages.history import CorruptRecord, KeyRange
from .database import PART_BYTES, LongKeys

SUMMARY = b"s"
"""The key prefix of summary rows, which hold the row count, size and checksum of a key range."""

CACHED_SEGMENTS_MAX = 16
VERIFIED_SEGMENTS_MAX = 100_000
SUMMARIES_PER_COUNT = 2_000

_CRC = Struct("<I")
_CRC_RESIDUE = 0x2144DF1C  # the CRC-32 of any data that ends with its own little-endian CRC-32
_TOTALS = Struct(">QQQ")
_checksum_of, _body_of = itemgetter(slice(-_CRC.size, None)), itemgetter(slice(-_CRC.size))
_without_prefix = itemgetter(slice(1, None))


class SegmentLimit(NamedTuple):
    """The most rows and bytes in a segment, a run of consecutive rows that is verified as a unit.

    A segment with only one row may exceed the byte limit.
    """

    rows: int = 256
    size: int = 1_048_576


class Segment(msgspec.Struct):
    """A range `[start, end)` of table rows, with the totals to verify it by."""

    start: bytes
    end: bytes
    rows: int = 0
    size: int = 0  # of the stored values
    digest: int = 0  # the sum of their checksums

    def plus(self, values: Sequence[bytes], sign: int = 1) -> Segment:
        """Return a copy with these stored values added, or removed if `sign` is -1."""
        packed = b"".join(map(_checksum_of, values))
        if len(packed) != _CRC.size * len(values):
            raise CorruptRecord(
                f"an LMDB record from {self.start[:80]!r} on is too short to have a checksum"
            )
        checksums = unpack(f">{len(values)}I", packed)
        return Segment(
            self.start,
            self.end,
            self.rows + sign * len(values),
            self.size + sign * sum(map(len, values)),
            self.digest + sign * sum(checksums),
        )


def seal(key: bytes, body: bytes) -> bytes:
    """Return the value to store for a row: its body followed by its checksum."""
    return body + _CRC.pack(crc32(body, crc32(key)))


def unseal(key: bytes, value: bytes) -> bytes:
    """Strip the checksum from a stored value, or raise CorruptRecord if it does not match."""
    if crc32(value, crc32(key)) != _CRC_RESIDUE:
        raise CorruptRecord(_checksum_mismatch(key))
    return value[: -_CRC.size]


class Table:
    """A sorted, checksummed table, stored in a shared database under a one-byte key prefix.

    Methods take keys without the prefix, and raise CorruptRecord if they find damage. Consecutive
    rows are grouped into *segments*, which are verified as a unit.

    Args:
        database: The transaction to read from and write to.
        prefix: The table's key prefix.
        limit: When to split a segment.
        verified: The end keys of the segments verified so far, shared between transactions.
    """

    def __init__(
        self, database: LongKeys, prefix: bytes, limit: SegmentLimit, verified: set[bytes]
    ) -> None:
        self._database = database
        self._prefix, self._end = prefix, bytes([prefix[0] + 1])
        self._limit = limit
        self._verified = verified
        self._cache: dict[bytes, tuple[list[bytes], list[bytes]]] = {}  # oldest first

    # Reads

    def get(self, key: bytes, *, verify_absence: bool = True) -> bytes | None:
        """Return the data stored under a key, or None if the key does not exist.

        Disk corruption can make an existing key look missing. With `verify_absence`, the rows
        around a missing key are therefore checked for corruption, unless they were checked earlier.
        """
        key, database = self._prefix + key, self._database
        value = database.get_short(key) if len(key) <= PART_BYTES else database.get(key)
        if value is not None:
            if crc32(value, crc32(key)) != _CRC_RESIDUE:
                raise CorruptRecord(_checksum_mismatch(key))
            return value[: -_CRC.size]
        if verify_absence and (segment := self._segment_of(key)).end not in self._verified:
            self._verify(segment)
        return None

    def has_rows(self, start: bytes, end: bytes) -> bool:
        """Return whether `[start, end)` has any row. Their absence is not verified."""
        return any(self._database.between(*self._bounds(start, end)))

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return the data stored under each key. Raise CorruptRecord if a key is missing."""
        keys = self._stored(keys)
        values = self._database.get_many(keys)
        try:
            return _unseal_all(keys, list(map(values.__getitem__, keys)))
        except KeyError as error:
            raise CorruptRecord(f"the LMDB record {error.args[0][:80]!r} is missing") from None

    def read(
        self, start: bytes, end: bytes, *, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes], KeyRange]:
        """Read one batch of rows from the start of `[start, end)`, or with `reverse`, from its end.

        A batch stays within one segment. The range must not be empty.

        Returns:
            The keys in ascending order, their stored values, and the part of the range that was
            read.
        """
        low, high = self._bounds(start, end)
        segment = next(self._segments(high if reverse else low + b"\0"))
        if segment.start >= high if reverse else segment.start > low:
            raise CorruptRecord(_summary_missing(low))
        low, high = max(low, segment.start), min(high, segment.end)
        keys, bodies = self._cached_rows(segment)
        first = bisect_left(keys, low[1:])
        last = len(keys) if high == segment.end else bisect_left(keys, high[1:])
        return keys[first:last], bodies[first:last], (low[1:], high[1:])

    def count(self, start: bytes, end: bytes, limit: float = inf) -> tuple[int, bytes]:
        """Count the rows in `[start, end)`, possibly stopping before `end`.

        Counting stops once the count exceeds `limit`, or after `SUMMARIES_PER_COUNT` segments.
        Return the count, and the key at which counting stopped.
        """
        low, high = self._bounds(start, end)
        count = 0
        for segment in islice(self._segments(low + b"\0"), SUMMARIES_PER_COUNT):
            if segment.start == low and segment.end <= high:
                count += segment.rows
            else:
                keys, _, _ = self.read(low[1:], end)
                count += len(keys)
            low = segment.end
            if low >= high:
                return count, end
            if count > limit:
                break
        return count, low[1:]

    def key_at(self, index: int) -> bytes:
        """Return the key at position `index` (0-based, in key order), or b"" if there is none."""
        for segment in self._segments(self._prefix + b"\0"):
            if index < segment.rows:
                keys, _ = self._cached_rows(segment)
                return keys[index]
            index -= segment.rows
        return b""

    def value_bytes(self) -> int:
        """Return the total size of the stored values, without reading the rows."""
        return sum(segment.size for segment in self._segments(self._prefix + b"\0"))

    def verify(self, start: bytes) -> tuple[int, bytes]:
        """Check the segment that contains `start` for altered or missing rows.

        Returns:
            The number of bytes checked, and the start of the next segment, or b"" after the last.
        """
        segment = self._segment_of(self._prefix + start)
        return self._verify(segment), segment.end[1:]

    def _verify(self, segment: Segment) -> int:
        keys, values = self._load(segment)
        _check_all(keys, values)
        if list(map(self._database.get, keys)) != values:  # `get_many` may skip branch pages
            raise CorruptRecord(
                f"the LMDB records from {segment.start[:80]!r} on can be scanned, but a lookup by"
                " key misses some of them"
            )
        if len(self._verified) >= VERIFIED_SEGMENTS_MAX:
            self._verified.clear()
        self._verified.add(segment.end)
        return segment.size + sum(map(len, keys))

    def _cached_rows(self, segment: Segment) -> tuple[list[bytes], list[bytes]]:
        rows = self._cache.get(segment.end)
        if rows is None:
            keys, values = self._load(segment)
            rows = list(map(_without_prefix, keys)), _unseal_all(keys, values)
            if len(self._cache) >= CACHED_SEGMENTS_MAX:
                del self._cache[next(iter(self._cache))]
            if segment.size <= self._limit.size:
                self._cache[segment.end] = rows
        return rows

    def _load(self, segment: Segment) -> tuple[list[bytes], list[bytes]]:
        """Read the keys and values of one segment, and verify their count and checksums."""
        start, end = segment.start, segment.end
        keys, values = self._database.first_rows(start, end, segment.rows + 1)
        if Segment(start, end).plus(values) != segment or not all(map(lt, keys, keys[1:])):
            raise CorruptRecord(_summary_mismatch(start))
        return keys, values

    def _segment_of(self, key: bytes) -> Segment:
        segment = next(self._segments(key + b"\0"))
        if segment.start > key:
            raise CorruptRecord(_summary_missing(key))
        return segment

    def _segments(self, end: bytes) -> Iterator[Segment]:
        """Yield the segments in key order, skipping those that end before `end`."""
        summaries = SUMMARY + end, SUMMARY + self._end + b"\0"
        last_end = b""
        for key, value in self._database.between(*summaries):
            body = unseal(key, value)
            segment = Segment(body[_TOTALS.size :], key[1:], *_TOTALS.unpack_from(body))
            if segment.end < end or last_end not in (b"", segment.start):
                raise CorruptRecord(_summary_missing(last_end or end))
            yield segment
            last_end = segment.end
        if last_end == self._end:
            return
        if not self._database.is_empty():  # otherwise `create` has not been called yet
            raise CorruptRecord(_summary_missing(last_end or self._prefix))
        yield Segment(self._prefix, self._end)

    def _bounds(self, start: bytes, end: bytes) -> KeyRange:
        return self._prefix + start, self._prefix + end if end else self._end

    def _stored(self, keys: Sequence[bytes]) -> list[bytes]:
        return list(map(add, repeat(self._prefix), keys))

    # Writes

    def create(self) -> None:
        """Initialize an empty table, by writing a summary record with a row count of 0.

        If the record is missing later, the table is known to be damaged rather than empty.
        """
        self._store_all([Segment(self._prefix, self._end)])

    def put(self, keys: Sequence[bytes], bodies: Sequence[bytes], *, are_new: bool = False) -> None:
        """Insert or replace rows. The keys must be in ascending order.

        `are_new` promises that none of the keys exists, which saves looking them up.
        """
        if not keys:
            return
        keys = self._stored(keys)
        values = _seal_all(keys, bodies)
        replaced = {} if are_new else self._database.get_many(keys)
        segments, first = [], 0
        while first < len(keys):
            segment = self._segment_of(keys[first])
            last = bisect_left(keys, segment.end, first)
            old_values = list(filter(None, map(replaced.get, keys[first:last])))
            if old_values:
                segment = segment.plus(old_values, -1)
            segments.append(segment.plus(values[first:last]))
            first = last
        self._database.put_many(keys, values)
        self._store_all(segments)

    def append(self, keys: Sequence[bytes], bodies: Sequence[bytes]) -> None:
        """Insert rows whose keys are in ascending order, and greater than all existing keys.

        This is faster than `put`, because it never reads existing rows.
        """
        if not keys:
            return
        keys = self._stored(keys)
        values = _seal_all(keys, bodies)
        last = self._segment_of(keys[0])
        if last.end != self._end:
            raise CorruptRecord(f"the new LMDB record {keys[0][:80]!r} sorts before stored records")
        self._database.put_many(keys, values, are_ascending=True)
        if self._fits(extended := last.plus(values)):
            self._store_all([extended])
        elif last.rows:
            closed = msgspec.structs.replace(last, end=keys[0])
            self._store_all([closed, *self._cut(closed.end, last.end, keys, values)])
        else:
            self._store_all(list(self._cut(last.start, last.end, keys, values)))

    def delete(self, keys: Sequence[bytes]) -> int:
        """Delete the rows with these keys, and return the size of their values.

        Missing and repeated keys are ignored.
        """
        return sum(self.delete_in_steps(keys))

    def delete_in_steps(self, keys: Sequence[bytes]) -> Iterator[int]:
        """Like `delete`, but yield the size for each segment. The caller may stop there."""
        keys = sorted(self._stored(keys))
        first = 0
        while first < len(keys):  # one segment at a time, because its values may be large
            segment = self._segment_of(keys[first])
            last = bisect_left(keys, segment.end, first)
            deleted = self._database.delete_many(keys[first:last]) if segment.rows else []
            first = last
            if deleted:
                self._store_all([self._merged_if_small(segment.plus(deleted, -1))])
                yield sum(map(len, deleted))

    def _store_all(self, segments: list[Segment]) -> None:
        self._cache.clear()
        parts: list[Segment] = []
        for segment in segments:
            if min(segment.rows, segment.size, segment.digest) < 0:
                raise CorruptRecord(_summary_mismatch(segment.start))
            if self._fits(segment):
                parts.append(segment)
            else:  # `_load` checks the rows, because new summaries must not conceal existing damage
                parts += self._cut(segment.start, segment.end, *self._load(segment))
        keys = [SUMMARY + part.end for part in parts]
        bodies = [_TOTALS.pack(part.rows, part.size, part.digest) + part.start for part in parts]
        self._database.put_many(keys, _seal_all(keys, bodies))

    def _fits(self, segment: Segment) -> bool:
        limit = self._limit
        return segment.rows <= 1 or (segment.rows <= limit.rows and segment.size <= limit.size)

    def _cut(
        self, start: bytes, end: bytes, keys: list[bytes], values: list[bytes]
    ) -> Iterator[Segment]:
        """Split the rows of `[start, end)` into segments.

        Each segment is filled to at most 3/4 of the row and byte limits in `SegmentLimit`, unless a
        single row is larger. This leaves space for later inserts.
        """
        rows_max, bytes_max = max(1, self._limit.rows * 3 // 4), self._limit.size * 3 // 4
        first = size = 0
        for index, length in enumerate(map(len, values)):
            if index - first == rows_max or (size + length > bytes_max and index > first):
                boundary = _shortest_boundary(keys[index - 1], keys[index])
                yield Segment(start, boundary).plus(values[first:index])
                start, first, size = boundary, index, 0
            size += length
        yield Segment(start, end).plus(values[first:])

    def _merged_if_small(self, segment: Segment) -> Segment:
        """Return `segment`, merged with the next one if nearly empty."""
        start, end, rows, size, digest = msgspec.structs.astuple(segment)
        if rows > self._limit.rows // 8 or size > self._limit.size // 8 or end == self._end:
            return segment
        other = self._segment_of(end)
        self._database.delete_many([SUMMARY + end])
        return Segment(
            start, other.end, rows + other.rows, size + other.size, digest + other.digest
        )


def _checksum_mismatch(key: bytes) -> str:
    return f"the LMDB record {key[:80]!r} does not match its checksum"


def _summary_missing(key: bytes) -> str:
    return f"the stored count and checksum of the LMDB records from {key[:80]!r} on are missing"


def _summary_mismatch(key: bytes) -> str:
    return f"the LMDB records from {key[:80]!r} on do not match their stored count or checksum"


def _shortest_boundary(below: bytes, key: bytes) -> bytes:
    """Return the shortest prefix of `key` that is greater than `below`."""
    return key[: bisect_right(range(len(key)), below, key=lambda length: key[:length])]


def _unseal_all(keys: Sequence[bytes], values: Sequence[bytes]) -> list[bytes]:
    _check_all(keys, values)
    return list(map(_body_of, values))


def _check_all(keys: Sequence[bytes], values: Sequence[bytes]) -> None:
    if set(map(crc32, values, map(crc32, keys))) - {_CRC_RESIDUE}:
        list(map(unseal, keys, values))  # raises, and names the row


def _seal_all(keys: Sequence[bytes], bodies: Sequence[bytes]) -> list[bytes]:
    return list(map(add, bodies, map(_CRC.pack, map(crc32, bodies, map(crc32, keys)))))
