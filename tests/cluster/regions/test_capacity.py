"""A short run of `python -m tests.cluster.stress.capacity`."""

import pytest

from tests.cluster.stress import capacity

pytestmark = pytest.mark.exhaustive


def test_a_space_keeps_its_keys_through_member_changes_and_a_restore():
    capacity.run(keys=100, memory_bytes=0)
