"""Checks that docs/papermap.md names only things that exist, and lists every paper test."""

import ast
import re

from tests import ROOT

MAP = (ROOT / "docs/papermap.md").read_text()
ETCD_CLAIMS = 26


def test_every_function_in_the_map_exists():
    assert set(re.findall(r"`(\w+\.py:\w+)`", MAP)) <= {
        f"{file.name}:{name}"
        for file in (ROOT / "raft").rglob("*.py")
        for name in defined_names(file)
    }


def test_map_links_to_every_paper_test_file():
    files = {file.name for file in paper_files()}

    assert set(re.findall(r"\]\(\.\./tests/paper/([\w.]+)\)", MAP)) == files


def test_map_lists_exactly_the_paper_tests():
    assert set(re.findall(r"`(test_\w+)`", claims())) == paper_tests()


def test_every_etcd_paper_test_has_an_equivalent():
    rows = re.findall(r"^\| (Test\w+) \| `(test_\w+)` \|$", MAP, re.MULTILINE)

    assert len({etcd_test for etcd_test, _ in rows}) == ETCD_CLAIMS
    assert {our_test for _, our_test in rows} <= paper_tests()


def claims():
    """Return the page without its final section on etcd's tests."""
    return MAP.partition("## The paper tests of etcd\n")[0]


def paper_files():
    return sorted((ROOT / "tests/paper").glob("test_*.py"))


def paper_tests():
    return {function.name for file in paper_files() for function in find_tests(file)}


def find_tests(file):
    nodes = ast.parse(file.read_text()).body
    return [
        node for node in nodes if isinstance(node, ast.FunctionDef) and node.name.startswith("test")
    ]


def defined_names(file):
    kinds = ast.FunctionDef | ast.ClassDef
    return {node.name for node in ast.walk(ast.parse(file.read_text())) if isinstance(node, kinds)}
