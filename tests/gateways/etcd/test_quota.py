"""The quota of a gateway, over keys that a test holds."""

import asyncio
from typing import Any

import pytest

from kvorum.gateways.etcd.calls import CallFailed
from kvorum.gateways.etcd.services.quota import Quota
from kvorum.kv.client.op import Item


class Keys:
    """A clerk and the alarms of a gateway, as the quota uses them."""

    def __init__(self) -> None:
        self.values: dict[bytes, bytes] = {}
        self.scans = 0
        self.has_alarm = False

    async def scan(self):
        self.scans += 1
        for key, value in self.values.items():
            yield Item(key, value, 1, 1, 1)

    async def change(self, _clerk: object, _, *, is_active):
        self.has_alarm = is_active

    def check_space(self):
        pass


def test_only_what_is_there_counts():
    """Keys that were overwritten or deleted do not; they are looked at when that may matter."""
    keys: Any = Keys()
    quota = Quota(keys, keys, bytes_max=100)
    for _ in range(9):
        asyncio.run(quota.take(31))
        keys.values[b"k"] = bytes(30)
    assert (keys.scans, keys.has_alarm) == (3, False)

    keys.values[b"other"] = bytes(60)
    with pytest.raises(CallFailed, match="database space exceeded"):
        asyncio.run(quota.take(31))
    assert keys.has_alarm
