"""A data directory in another storage format is refused, and left as it is."""

from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

import kvorum
from kvorum.cluster.embedded import directory
from kvorum.net.keys import make_key, read_key
from kvorum.storage.directory import open_node
from kvorum.storage.identity import FORMAT, Identity
from tests.cluster.embedded.processes import run
from tests.support.ports import reserve_base_port

ADVICE = "back it up with the previous version"


def write_data(data: Path, set_up: Callable[[Path], object]) -> None:
    data.mkdir()
    set_up(data)
    identity = Identity(read_key(data).cluster, node=1, format=FORMAT - 1)
    with closing(open_node(data / "node1", identity)):
        pass


def contents(data: Path) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in data.rglob("*")}


@pytest.mark.slow
@pytest.mark.parametrize("command", ["up", "node run node1"])
def test_a_cluster_does_not_start_but_can_be_wiped(command, tmp_path):
    data = tmp_path / "data"
    write_data(data, make_key)
    before = contents(data)

    error = run(data, "kvorum", *command.split(), f"--base-port={reserve_base_port(3)}", code=2)

    assert ADVICE in error
    assert error.index("start the empty nodes") < error.index("kvorum bootstrap --from")
    assert contents(data) == before
    run(data, "kvorum", "wipe", "--yes")
    assert not data.exists()


@pytest.mark.slow
def test_an_embedded_node_does_not_open(tmp_path):
    data = tmp_path / "data"
    write_data(data, directory.create)
    before = contents(data)

    with pytest.raises(kvorum.OpenError, match=ADVICE):
        kvorum.open(data)
    assert ADVICE in run(data, "clerk", "get", "key", code=2)

    assert contents(data) == before
