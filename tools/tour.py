"""Updates the excerpts and links of docs/internals/tour.md from the source: `make generate`.

A link whose text is a name in backticks, such as [`Peer.turn`](../../raftstore/peer.py), must point
at the file that defines that name. If the link is alone on its line, the definition's source
follows.
"""

import ast
import re
from textwrap import dedent

from tools import ROOT

TOUR = ROOT / "docs/internals/tour.md"

LINK = r"\[`(?P<name>[\w.]+)`\]\(\.\./\.\./(?P<file>[\w/]+\.py)\)"
EXCERPT = re.compile(rf"^(?P<link>{LINK})\n(\n```py\n.*?^```\n)?", re.MULTILINE | re.DOTALL)

Definition = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef


def source_of(file: str, name: str) -> str:
    """Return the source of a function, class or method. Raise LookupError if there is none."""
    text = (ROOT / file).read_text()
    node: ast.Module | Definition = ast.parse(text)
    for part in name.split("."):
        matches = [
            child for child in node.body if isinstance(child, Definition) and child.name == part
        ]
        if not matches:
            raise LookupError(f"{TOUR.name} mentions {name}, which {file} does not define")
        node = matches[-1]  # which follows any overloads
    return dedent(ast.get_source_segment(text, node, padded=True) or "")


def updated(tour: str) -> str:
    """Check the links of the tour, and return it with current excerpts."""
    for link in re.finditer(LINK, tour):
        source_of(link["file"], link["name"])

    def excerpt(match: re.Match[str]) -> str:
        return f"{match['link']}\n\n```py\n{source_of(match['file'], match['name'])}\n```\n"

    return EXCERPT.sub(excerpt, tour)


if __name__ == "__main__":
    TOUR.write_text(updated(TOUR.read_text()))
