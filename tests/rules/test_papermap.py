"""docs/papermap.md is true: what it names exists, and it names all that exists."""

import ast
import re

from tests import ROOT

MAP = (ROOT / "docs/papermap.md").read_text()
ETCD_CLAIMS = 26


def test_every_function_in_the_map_exists():
    """Each row leads to the code that decides it."""
    assert set(re.findall(r"`(\w+\.py:\w+)`", MAP)) <= {
        f"{file.name}:{name}" for file in (ROOT / "raft").rglob("*.py") for name in named_in(file)
    }


def test_every_file_of_tests_in_the_map_exists():
    """Each section leads to the file that proves it, and each of our files proves a section."""
    files = {file.name for file in paper_files()}

    assert set(re.findall(r"\]\(\.\./tests/paper/([\w.]+)\)", MAP)) == files


def test_the_map_names_each_paper_test_and_no_other():
    """A claim without a test is a hope; a test without a claim proves nothing of the paper."""
    assert set(re.findall(r"`(test_\w+)`", claims())) == paper_tests()


def test_every_claim_of_etcds_paper_tests_is_proven():
    """Each of etcd's 26 tests has one of ours beside it."""
    rows = re.findall(r"^\| (Test\w+) \| `(test_\w+)` \|$", MAP, re.MULTILINE)

    assert len({theirs for theirs, _ in rows}) == ETCD_CLAIMS
    assert {ours for _, ours in rows} <= paper_tests()


def claims():
    """The sections of the paper and the thesis, without the index behind them."""
    return MAP.partition("## The paper tests of etcd\n")[0]


def paper_files():
    """The files that prove sections."""
    return sorted((ROOT / "tests/paper").glob("test_*.py"))


def paper_tests():
    """The names of all paper tests."""
    return {function.name for file in paper_files() for function in proofs_in(file)}


def proofs_in(file):
    """The tests of a file."""
    parts = ast.parse(file.read_text()).body
    return [
        part for part in parts if isinstance(part, ast.FunctionDef) and part.name.startswith("test")
    ]


def named_in(file):
    """The functions, methods and classes of a file."""
    kinds = ast.FunctionDef | ast.ClassDef
    return {part.name for part in ast.walk(ast.parse(file.read_text())) if isinstance(part, kinds)}
