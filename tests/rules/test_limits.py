"""Checks that the numbers in the two pages on limits match the code."""

import re
from importlib import import_module
from operator import attrgetter

import pytest

from kvorum.config import INTERNAL, SECTION_BY_SETTING, Config
from tests import ROOT

ROWS = [
    [cell.strip() for cell in line.split("|")[2:4]]
    for page in ("limits.md", "internal-limits.md")
    for line in (ROOT / "docs" / page).read_text().splitlines()
    if line.startswith("| ") and not line.startswith("| Resource |")
]


@pytest.mark.parametrize(("documented", "name"), ROWS, ids=[name for _, name in ROWS])
def test_documented_limit_matches_the_code(documented, name):
    if link := re.fullmatch(r"\[(\w+)\]\(\.\./([\w/]+)\.py\)", name):
        constant, path = link.groups()
        owner: object = import_module(f"kvorum.{path.replace('/', '.')}")
        if constant in INTERNAL:
            owner = getattr(Config(), SECTION_BY_SETTING[constant])
        actual = getattr(owner, constant)
    else:
        actual = attrgetter(name.strip("`"))(Config())

    assert actual == int(documented.replace(",", ""))
