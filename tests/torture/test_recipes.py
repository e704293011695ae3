"""How the workloads of the recipes record a wait that fails."""

from unittest.mock import AsyncMock

import pytest

from kvorum import LockTimeout, Unavailable
from kvorum.torture.recipes import _in_time


async def test_a_busy_lock_is_a_result_but_an_outage_is_an_error():
    acquire = AsyncMock(side_effect=[LockTimeout("busy"), Unavailable("no leader")])

    assert await _in_time(acquire()) is None
    with pytest.raises(Unavailable):
        await _in_time(acquire())
