"""The entry that adds an embedded node's downtime to the replicated clock."""

import pytest

from kvorum.kv.commands import FEATURE_LEVEL
from kvorum.kv.region.downtime import downtime_command
from kvorum.messages.payload import decode_payload
from kvorum.messages.peer import COMMAND, NOOP, Entry


def entry_at(wall_ms: int) -> Entry:
    return Entry(1, COMMAND, downtime_command([], wall_ms))


@pytest.mark.parametrize(
    ("log", "elapsed_ms"),
    [
        pytest.param([entry_at(100), entry_at(700), Entry(2, NOOP, b"")], 300, id="counted once"),
        pytest.param([entry_at(5_000)], 0, id="the clock went back"),
        pytest.param([entry_at(0)], 0, id="an entry without a time"),
        pytest.param([], 0, id="an empty log"),
    ],
)
def test_the_downtime_is_the_time_since_the_last_command(log, elapsed_ms):
    assert decode_payload(downtime_command(log, 1_000), FEATURE_LEVEL).elapsed_ms == elapsed_ms
