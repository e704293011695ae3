"""`LongKeys` and `Table` behave like a sorted dict, and a table notices every lost row."""

from random import Random

import pytest

from kvorum.messages.history import CorruptRecord
from kvorum.storage.mvcc import table as table_module
from kvorum.storage.mvcc.database import DictDatabase, LongKeys
from kvorum.storage.mvcc.table import SegmentLimit, Table
from tests.storage.fakes import long_key

LMDB_KEY_BYTES_MAX = 511
LIMIT = SegmentLimit(8, 100)


@pytest.mark.parametrize("seed", range(10))
def test_long_keys_behave_like_a_sorted_dict(seed):
    random, stored = Random(seed), DictDatabase()
    database = LongKeys(stored)
    model: dict[bytes, bytes] = {}
    for _ in range(60):
        keys = [b"k" + long_key(random) for _ in range(5)]
        if random.random() < 0.6:
            values = [random.randbytes(2) for _ in keys]
            database.put_many(keys, values)
            model.update(zip(keys, values, strict=True))
        else:
            keys += random.sample(sorted(model), len(model) // 4)
            database.delete_many(keys)
            model = {key: value for key, value in model.items() if key not in keys}
        start, end = sorted(b"k" + long_key(random) for _ in range(2))
        expected = sorted(row for row in model.items() if start <= row[0] < end)
        assert list(database.between(start, end)) == expected
        assert list(zip(*database.first_rows(start, end, 3), strict=True)) == expected[:3]
        assert database.get_many(keys) == {key: model[key] for key in keys if key in model}
        assert max(map(len, stored.rows), default=0) <= LMDB_KEY_BYTES_MAX
    database.delete_many(list(model))
    assert stored.rows == {}, "no link is left behind"


def new_table(stored: DictDatabase) -> Table:
    return Table(LongKeys(stored), b"k", LIMIT, set())


def read_all(table: Table, start: bytes, end: bytes, *, reverse: bool) -> list[tuple[bytes, bytes]]:
    keys, bodies, (low, high) = table.read(start, end, reverse=reverse)
    rows = list(zip(keys, bodies, strict=True))
    if reverse and low != start:
        return read_all(table, start, low, reverse=True) + rows
    return rows + read_all(table, high, end, reverse=False) if high != end else rows


def verify_all(table: Table) -> None:
    _, start = table.verify(b"")
    while start:
        _, start = table.verify(start)


@pytest.mark.parametrize("seed", range(10))
def test_a_table_behaves_like_a_sorted_dict(seed, monkeypatch):
    monkeypatch.setattr(table_module, "SUMMARIES_PER_COUNT", 2)
    random, stored = Random(seed), DictDatabase()
    table = new_table(stored)
    model: dict[bytes, bytes] = {}
    table.create()
    for _ in range(40):
        keys = sorted({long_key(random) for _ in range(random.randrange(20))})
        if random.random() < 0.6:
            bodies = [random.randbytes(random.choice((0, 3, 3, 200))) for _ in keys]
            table.put(keys, bodies)
            model.update(zip(keys, bodies, strict=True))
        else:
            keys += random.sample(sorted(model), len(model) // 2)
            table.delete(keys)
            model = {key: body for key, body in model.items() if key not in keys}
        assert list(map(table.get, keys)) == list(map(model.get, keys))
        start, end = sorted([long_key(random), long_key(random)])
        end = end if start < end and random.random() < 0.8 else b""
        expected = sorted(row for row in model.items() if start <= row[0] < (end or b"\xff" * 9))
        assert read_all(table, start, end, reverse=random.random() < 0.5) == expected
        total, reached = table.count(start, end)
        while reached != end:
            count, reached = table.count(reached, end)
            total += count
        assert total == len(expected)
        verify_all(table)


def test_verification_finds_any_missing_outdated_or_extra_row():
    random, stored = Random(1), DictDatabase()
    table, keys = new_table(stored), sorted({long_key(random) for _ in range(30)})
    table.create()
    table.put(keys, [b"old"] * len(keys))
    outdated = dict(stored.rows)
    table.put([*keys, b"z"], [b"new"] * (len(keys) + 1))
    extra = {b"kz": stored.rows[b"kz"]}
    table.delete([b"z"])
    rows = stored.rows
    damaged = [{key: rows[key] for key in rows if key != lost} for lost in rows]
    damaged += [rows | {key: old} for key, old in outdated.items() if rows.get(key, old) != old]

    for each in (*damaged, rows | extra):
        with pytest.raises(CorruptRecord):
            verify_all(new_table(DictDatabase(each)))
