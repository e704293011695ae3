"""The definition of a mutant, and how to apply it to source code."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple


class Mutant(NamedTuple):
    """A deliberate bug: the edit, what it breaks, and the test that should catch it."""

    name: str
    invariant: str  # the property that it breaks, or a section of the paper
    file: str
    text: str  # must occur exactly once in the file
    replacement: str
    description: str
    catcher: str  # the pytest node that should fail first, or SIMULATION


SIMULATION = "simulation"


def mutants_in(file: str) -> Callable[[str, str, str, str, str, str], Mutant]:
    """Return a function that makes a mutant in `file` from the other fields, in their order."""
    return lambda name, invariant, *rest: Mutant(name, invariant, file, *rest)


def apply_mutant(mutant: Mutant, tree: Path) -> None:
    """Apply the mutant to the source tree, in place."""
    file = tree / mutant.file
    source = file.read_text()
    file.unlink()  # it may be a hard link to the original
    file.write_text(mutate(mutant, source))


def mutate(mutant: Mutant, source: str) -> str:
    """Return `source` with the mutant's edit applied."""
    count = source.count(mutant.text)
    assert count == 1, f"{mutant.name}: its text occurs {count} times in {mutant.file}"
    replaced = source.replace(mutant.text, mutant.replacement)
    compile(replaced, mutant.file, "exec")  # any test would catch a syntax error
    return replaced
