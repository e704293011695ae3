"""Replays every transcript in tests/scenarios and compares the output.

See docs/internals/testing/scenarios.md.
"""

from difflib import unified_diff
from pathlib import Path

import pytest

from tests.scenarios.runner import replay

FOLDER = Path(__file__).parent
TRANSCRIPTS = sorted(FOLDER.glob("*.txt"))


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
