"""A node passes every limit from its configuration to the server."""

from kvorum.actors.node.wiring import _limits
from kvorum.config import load
from kvorum.kv.region.shared import Limits
from kvorum.messages.payload import Quotas


def test_no_limit_can_fall_back_to_a_default_of_the_server(tmp_path):
    assert not Limits._field_defaults

    # The quotas are part of the log's format, so they do have defaults.
    quotas = {name: 1_000_000 + number for number, name in enumerate(Quotas._fields)}
    file = tmp_path / "config.yaml"
    file.write_text(f"quotas: {quotas}")
    assert _limits(load(file)).quotas == Quotas(**quotas)
