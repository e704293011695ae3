"""A message that advises a destructive step says what the step would lose."""

import ast
import re
from collections.abc import Iterator

from tests import ROOT

PACKAGES = ("actors", "backup", "cli", "client", "cluster", "host", "kv", "net", "storage")

ADVICE = re.compile(
    r"\b(run|with|see) `kvorum (wipe|recover|region recover|member rebuild|key create)"
    r"|\b(use|pass|add) --(force|empty)",
    re.IGNORECASE,
)
COST = re.compile(r"\b(los(e|es|ing|s)|downtime|risk|overwrit\w+|cannot use)\b")


def messages(node: ast.AST) -> Iterator[str]:
    """Yield the strings in the code, except for docstrings."""
    match node:
        case ast.Expr(value=ast.Constant()):
            pass
        case ast.JoinedStr() | ast.Constant(value=str()):
            yield ast.unparse(node)
        case _:
            for child in ast.iter_child_nodes(node):
                yield from messages(child)


def test_advice_to_wipe_recover_force_or_make_a_key_names_its_cost():
    sources = (file.read_text() for name in PACKAGES for file in (ROOT / name).rglob("*.py"))
    trees = (ast.parse(source) for source in sources if re.search("`kvorum|--force", source))
    advice = [text for tree in trees for text in messages(tree) if ADVICE.search(text)]

    assert advice
    assert [text for text in advice if not COST.search(text)] == []
