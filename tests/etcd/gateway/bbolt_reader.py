"""Reads the buckets of a snapshot in etcd's file format."""

from collections.abc import Iterator

from kvorum.gateways.etcd import bbolt


def pairs(data: bytes, page: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a B+ tree in order."""
    start = page * bbolt.PAGE_BYTES
    number, kind, count, _ = bbolt.HEAD.unpack_from(data, start)
    assert number == page
    for index in range(count):
        if kind == bbolt.BRANCH:
            element = start + bbolt.HEAD.size + index * bbolt.BRANCH_ELEMENT.size
            offset, length, child = bbolt.BRANCH_ELEMENT.unpack_from(data, element)
            rows = list(pairs(data, child))
            assert data[element + offset :][:length] == rows[0][0]
            yield from rows
        else:
            element = start + bbolt.HEAD.size + index * bbolt.LEAF_ELEMENT.size
            _, offset, length, size = bbolt.LEAF_ELEMENT.unpack_from(data, element)
            row = data[element + offset :][: length + size]
            yield row[:length], row[length:]


def read_buckets(data: bytes) -> dict[bytes, list[tuple[bytes, bytes]]]:
    root = bbolt.STORE.unpack_from(data, bbolt.HEAD.size)[4]
    return {
        name: list(pairs(data, bbolt.BUCKET.unpack(value)[0])) for name, value in pairs(data, root)
    }
