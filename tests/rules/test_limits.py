"""docs/limits.md has the limits that there are."""

import re
from importlib import import_module
from operator import attrgetter

import pytest

from kvorum.config import SECTION_BY_SETTING, Config
from tests import ROOT

ROWS = re.findall(
    r"^\| [^|]+ \| ([\d,]+) \| (?:`(\w+)`|\[(\w+)\]\(\.\./([\w/]+)\.py\)) \|",
    (ROOT / "docs" / "limits.md").read_text(),
    re.MULTILINE,
)


@pytest.mark.parametrize(("told", "setting", "constant", "file"), ROWS, ids=lambda found: found)
def test_a_limit_is_as_the_page_tells(told, setting, constant, file):
    """Settings as they are by default."""
    if setting:
        limit = attrgetter(f"{SECTION_BY_SETTING[setting]}.{setting}")(Config())
    else:
        limit = getattr(import_module(f"kvorum.{file.replace('/', '.')}"), constant)

    assert limit == int(told.replace(",", ""))


def test_every_row_is_compared():
    """But the heads of the tables."""
    rows = [line for line in (ROOT / "docs" / "limits.md").read_text().splitlines() if "|" in line]
    tables = sum(line.startswith("|---") for line in rows)
    assert len(ROWS) == len(rows) - 2 * tables
