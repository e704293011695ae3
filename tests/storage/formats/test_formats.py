"""A stored data directory still opens with all of its contents."""

import json
import tarfile
from pathlib import Path

import pytest

from kvorum.storage.identity import FORMAT
from tests.storage.formats.contents import contents_of, opened_node

ARCHIVES = sorted(Path(__file__).parent.glob("*.tar.xz"))


def test_the_current_format_has_a_fixture():
    """`python -m tests.storage.formats.make` generates it."""
    assert f"format{FORMAT}.tar.xz" in [archive.name for archive in ARCHIVES]


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name)
def test_a_fixture_opens_with_its_expected_contents(directory, archive):
    expected = json.loads(unpack(archive, directory).pop("expected.json"))

    with opened_node(directory, expected["cluster"]) as machine:
        assert contents_of(machine) == expected["contents"]
    with opened_node(directory, expected["cluster"]) as machine:
        assert contents_of(machine) == expected["contents"], "opening changed the data"


def unpack(archive: Path, directory: Path) -> dict[str, bytes]:
    """Extract the node's files into `directory`, and return all files in the archive."""
    files = {}
    with tarfile.open(archive) as tar:
        for member in tar:
            file = tar.extractfile(member)
            assert file is not None, f"{member.name} is not a file"
            files[member.name] = file.read()
    for name in ("member", "log/data.mdb", "state/data.mdb"):
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_bytes(files[name])
    return files
