"""Replays every transcript in tests/scenarios and compares the output (docs/scenarios.md)."""

import re
from difflib import unified_diff
from pathlib import Path

import pytest

from tests import ROOT
from tests.scenarios import arithmetic
from tests.scenarios.runner import Runner, replay

FOLDER = Path(__file__).parent
TRANSCRIPTS = sorted(FOLDER.glob("*.txt"))
DOCUMENT = (ROOT / "docs" / "scenarios.md").read_text()


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_transcript(path: Path, request: pytest.FixtureRequest) -> None:
    """Run with --rewrite to update the expected output."""
    expected = path.read_text()
    actual = replay(expected)
    if request.config.getoption("--rewrite"):
        path.write_text(actual)
    elif actual != expected:
        lines = (expected.splitlines(), actual.splitlines())
        pytest.fail(
            "\n".join(unified_diff(*lines, path.name, "actual", lineterm="")), pytrace=False
        )


def test_every_transcript_starts_with_a_summary():
    assert [path.name for path in TRANSCRIPTS if not path.read_text().startswith("# ")] == []


def test_docs_list_every_transcript_with_its_summary():
    listed = re.findall(r"^\| \[(\w+)\]\(.+\) \| (.+) \|$", DOCUMENT, re.MULTILINE)
    first_lines = [(path.stem, path.read_text().splitlines()[0]) for path in TRANSCRIPTS]
    assert sorted(listed) == [(name, line.removeprefix("# ")) for name, line in first_lines]


def test_docs_list_every_command():
    methods = {name[3:].replace("_", "-") for name in dir(Runner) if name.startswith("do_")}
    listed = set(re.findall(r"^\| `([\w-]+)", DOCUMENT, re.MULTILINE))
    assert listed == methods | set(arithmetic.COMMANDS) | {"quietly"}
