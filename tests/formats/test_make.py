"""The scripts keep working, so that the next feature level can record its logs from them."""

import pytest

from tests.formats.effects.sample import read_sample
from tests.formats.effects.scripts import SCRIPTS
from tests.formats.make import record_logs

pytestmark = pytest.mark.slow


def test_the_missing_logs_are_recorded_and_no_sample_is_replaced(tmp_path):
    existing, *missing = [tmp_path / f"{name}.xz" for name in SCRIPTS]
    existing.write_bytes(b"frozen")

    assert record_logs(tmp_path) == len(missing)
    assert all(map(read_sample, missing))
    assert existing.read_bytes() == b"frozen"
    assert record_logs(tmp_path) == 0
