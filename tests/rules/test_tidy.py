"""House style, where a program can judge it: layers, sizes, names, and a README that is true."""

import ast
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import NamedTuple, TypeVar, cast

from tests import ROOT

MAY_IMPORT = {
    "messages": {"msgpack"},
    "raft": {"messages"},
    "kv": {"messages"},
    "storage": {"messages", "lmdb", "zstandard"},
    "verify": {"messages", "raft", "kv", "storage"},
    "actors": {"messages", "raft", "kv", "storage", "zmq", "yaml", "rich"},
    "recipes": {"messages", "kv", "actors"},
    "launch": {"messages", "actors", "recipes", "rich"},
    "backup": {"messages", "kv", "actors", "launch", "msgpack", "zstandard", "rich"},
    "gateways": {
        *("messages", "kv", "actors", "recipes", "launch"),
        *("google", "h11", "ngh2", "prometheus_client"),
    },
}
"""Beside itself and the standard library; bench and tests may import anything."""

REAL = "verify/real"
"""It starts real clusters and asks them, so it may import from there as well."""

LAYERS = [
    "driver.driver",
    "driver.delayed_sends",
    "driver.joining",
    "driver.senders",
    "driver.addresses",
    "driver.idle",
    "driver.counters",
    "driver.trace",
    "driver.founding",
    "core",
    "ready",
    "election",
    "replication",
    "snapshot",
    "roles",
    "transfer",
    "reads",
    "membership",
    "invariants",
    "state.record",
    "state.progress",
    "state.log",
    "state.quorum",
]
"""The files of raft/: each imports only from those below it here."""

PURE = ("messages", "raft", "kv")
IMPURE = {
    *("asyncio", "multiprocessing", "queue", "signal", "subprocess", "threading"),
    *("datetime", "time"),
    *("random", "secrets", "uuid"),
    *("io", "os", "pathlib", "shutil", "tempfile"),
    *("select", "selectors", "socket"),
    "logging",
}
PRODUCT = (*MAY_IMPORT, "bench", "examples")

VERSION = "__version__"
"""The one name that every file may take from the package itself."""

COLUMNS_MAX = 100
FILE_LINES_MAX = 600
FOLDER_MAX = 12
FUNCTION_LINES_MAX = 50
NESTING_MAX = 4

PROMISES = re.compile(r"\b(TO" r"DO|FIX" r"ME|XX" r"X)\b")
VAGUE = {"util", "utils", "common", "manager", "managers", "helper", "helpers", "misc"}
DISTRIBUTIONS = {
    "google": "protobuf",
    "prometheus_client": "prometheus-client",
    "yaml": "PyYAML",
    "zmq": "pyzmq",
}
"""Where a package is installed by another name than it is imported by."""

Node = TypeVar("Node", bound=ast.AST)
NESTING = (ast.If, ast.For, ast.AsyncFor, ast.While, ast.With, ast.AsyncWith, ast.Try, ast.Match)
Function = ast.FunctionDef | ast.AsyncFunctionDef


class Import(NamedTuple):
    """One imported module and, if it was a from-import, the name taken from it."""

    line: int
    module: str
    name: str

    @property
    def top(self) -> str:
        """The top package; for one of ours, its folder in the repository."""
        top, _, rest = self.module.partition(".")
        return (rest or self.name).partition(".")[0] if top == "kvorum" else top

    @property
    def layer(self) -> str:
        """Its name in LAYERS: kvorum.raft.state.log is state.log."""
        taken = f"{self.module}.{self.name}" if self.module.count(".") < 2 else self.module
        return taken.split(".", 2)[-1]


def test_imports_point_down():
    """A package knows only those below it, so each can be read, tested and replaced alone."""
    wrong = [
        f"{where(file, found.line)} imports {found.module}"
        for package, allowed in MAY_IMPORT.items()
        for file in python_files(package)
        for found in imports(file)
        if found.top not in allowed | {package, VERSION} | sys.stdlib_module_names
        if not (file.is_relative_to(ROOT / REAL) and found.top in {"actors", "launch"})
    ]
    assert wrong == []


def test_raft_imports_point_down():
    """Inside raft/ a file imports only from the files after it in LAYERS."""
    wrong = [
        f"{where(file, found.line)} imports {found.layer}"
        for file in python_files("raft")
        if file.stem != "__init__"
        for found in imports(file)
        if found.top == "raft"
        if found.layer not in LAYERS[LAYERS.index(layer_of(file)) + 1 :]
    ]
    assert wrong == []


def test_every_file_of_raft_has_its_layer():
    """A new file must be added to LAYERS."""
    files = (file for file in python_files("raft") if file.stem != "__init__")
    assert {layer_of(file) for file in files} == set(LAYERS)


def test_no_folder_is_crowded():
    """A reader can survey a dozen files; more need a second level."""
    folders = Counter(file.parent for file in python_files() if file.stem != "__init__")
    crowded = [f"{where(at)} has {count}" for at, count in folders.items() if count > FOLDER_MAX]
    assert crowded == []


def test_a_class_name_exists_once():
    """A reader who searches for a name finds one thing."""
    places = [
        (found.name, where(file, found.lineno))
        for file in python_files(*PRODUCT)
        for found in nodes(file, ast.ClassDef)
    ]
    names = Counter(name for name, _ in places)
    assert [place for place in sorted(places) if names[place[0]] > 1] == []


def test_the_deciding_packages_are_pure():
    """S1: no clock, socket, disk, thread, logger or global random numbers."""
    wrong = [
        f"{where(file, found.line)} imports {found.module}"
        for file in python_files(*PURE)
        for found in imports(file)
        if found.top in IMPURE and (found.module, found.name) != ("random", "Random")
    ]
    assert wrong == []


def test_random_numbers_are_passed_in():
    """The driver owns the seed: the pure packages never create a Random."""
    made = [
        where(file, call.lineno)
        for file in python_files(*PURE)
        for call in nodes(file, ast.Call)
        if isinstance(call.func, ast.Name) and call.func.id in {"Random", "open", "input"}
    ]
    assert made == []


def test_functions_are_short():
    """At most 50 lines; a longer one hides a decision that deserves a name."""
    long = [
        f"{where(file, function.lineno)} {function.name} has {lines} lines"
        for file in python_files(*PRODUCT)
        for function in functions(file)
        if (lines := (function.end_lineno or 0) - function.lineno + 1) > FUNCTION_LINES_MAX
    ]
    assert long == []


def test_files_are_short():
    """At most 600 lines; a longer file answers more than one question."""
    long = [
        f"{where(file)} has {lines} lines"
        for file in (*python_files(*PRODUCT), *ROOT.glob("*.py"))
        if (lines := len(file.read_text().splitlines())) > FILE_LINES_MAX
    ]
    assert long == []


def test_nesting_is_shallow():
    """At most four blocks deep inside a function; an elif is no deeper than its if."""
    deep = [
        f"{where(file, function.lineno)} {function.name} nests {depth} deep"
        for file in python_files(*PRODUCT)
        for function in functions(file)
        if (depth := nesting(function.body)) > NESTING_MAX
    ]
    assert deep == []


def test_lines_fit_in_100_columns():
    """Code, configuration and recipes; prose has one sentence per line instead."""
    tools = [ROOT / name for name in ("Makefile", "pyproject.toml", ".ci/run")]
    wide = [
        where(file, number)
        for file in [*python_files(), *tools]
        for number, line in enumerate(file.read_text().splitlines(), 1)
        if len(line) > COLUMNS_MAX
    ]
    assert wide == []


def test_nothing_is_promised_in_comments():
    """Open work belongs in an issue, not in the code."""
    promises = [
        where(file, number)
        for file in [*python_files(), *prose_files()]
        for number, line in enumerate(file.read_text().splitlines(), 1)
        if PROMISES.search(line)
    ]
    assert promises == []


def test_file_names_say_what_is_inside():
    """These names do not tell a reader what is inside."""
    vague = [where(file) for file in python_files() if VAGUE & set(file.stem.lower().split("_"))]
    assert vague == []


def test_every_module_opens_with_a_sentence():
    """The first paragraph of its docstring says what the file is for."""
    silent = [
        where(file)
        for file in python_files()
        if not (ast.get_docstring(tree(file)) or "").partition("\n\n")[0].endswith((".", ":"))
    ]
    assert silent == []


def test_tests_do_not_sleep():
    """A test waits for a condition, or moves a clock of its own."""
    sleeping = [
        where(file, line)
        for file in python_files("tests")
        for line in [
            *(
                node.lineno
                for node in nodes(file, ast.Attribute)
                if ast.unparse(node) == "time.sleep"
            ),
            *(found.line for found in imports(file) if found[1:] == ("time", "sleep")),
        ]
    ]
    assert sleeping == []


def test_dependencies_are_those_imported():
    """Every package that we import is declared, and every declared one is imported."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    declared = {re.split(r"[^\w.-]", wanted)[0] for wanted in project["dependencies"]}
    ours = {*PRODUCT, "tests", "launcher", VERSION}
    imported = {
        DISTRIBUTIONS.get(found.top, found.top)
        for file in product_files()
        for found in imports(file)
        if found.top not in ours | sys.stdlib_module_names
    }
    assert imported == declared


def test_the_readme_explains_each_dependency():
    """Its table has one line for each."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    wanted = [*project["dependencies"], *extras["dev"], *extras["bench"]]
    rows = set(re.findall(r"^\| `([\w.-]+)` \|", readme(), re.MULTILINE))
    assert rows == {re.split(r"[^\w.-]", requirement)[0] for requirement in wanted}


def test_the_readme_names_only_what_exists():
    """Each `make` target, `python -m` module, file and folder in it exists."""
    targets = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    verbs = {f"make {verb}" for verb in re.findall(r"\bmake ([a-z][\w-]*)", commands())}
    modules = set(re.findall(r"\bpython -m ([\w.]+)", commands()))
    paths = {*re.findall(r"`([\w./-]+/)`", readme()), *re.findall(r"\]\(([\w./-]+)\)", readme())}

    missing = verbs - {f"make {target}" for target in targets}
    missing |= {f"python -m {module}" for module in modules if not is_module(module)}
    missing |= {path for path in paths if not (ROOT / path).exists()}
    assert missing == set()


def test_links_lead_to_files():
    """Those between pages, and the pages that comments name."""
    broken = [
        f"{where(file)}: {link}"
        for file in prose_files()
        for link in re.findall(r"\]\(([^)#:]+)[^):]*\)", file.read_text())
        if not (file.parent / link).exists()
    ]
    broken += [
        f"{where(file)}: {page}"
        for file in python_files()
        for page in re.findall(r"\bdocs/[\w/-]+\.md\b", file.read_text())
        if not (ROOT / page).exists()
    ]
    assert broken == []


def python_files(*folders: str) -> list[Path]:
    """All Python files in these folders, or in all of ours and beside them; no generated ones."""
    ours = folders or (*PRODUCT, "tests")
    beside = [] if folders else sorted(ROOT.glob("*.py"))
    inside = [file for folder in ours for file in sorted((ROOT / folder).rglob("*.py"))]
    return [*beside, *(file for file in inside if not file.stem.endswith("_pb2"))]


def product_files() -> list[Path]:
    """The installed files, without bench, which may import anything."""
    return [*sorted(ROOT.glob("*.py")), *python_files(*MAY_IMPORT)]


def prose_files() -> list[Path]:
    """All documents."""
    return [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md")), ROOT / "Makefile"]


@cache
def tree(file: Path) -> ast.Module:
    """The syntax tree of the file."""
    return ast.parse(file.read_text(), filename=str(file))


@cache
def all_nodes(file: Path) -> dict[type[ast.AST], list[ast.AST]]:
    """All nodes of the file by their type: most rules look for a few of them."""
    found: dict[type[ast.AST], list[ast.AST]] = {}
    for node in ast.walk(tree(file)):
        found.setdefault(type(node), []).append(node)
    return found


def nodes(file: Path, kind: type[Node]) -> list[Node]:
    """All nodes of this type in the file."""
    return cast("list[Node]", all_nodes(file).get(kind, []))


def functions(file: Path) -> Iterator[Function]:
    """Every function of the file, including methods and inner functions."""
    yield from nodes(file, ast.FunctionDef)
    yield from nodes(file, ast.AsyncFunctionDef)


def imports(file: Path) -> Iterator[Import]:
    """Every import of the file, also those inside functions."""
    for plain in nodes(file, ast.Import):
        yield from (Import(plain.lineno, alias.name, "") for alias in plain.names)
    for taken in nodes(file, ast.ImportFrom):
        module = taken.module or ""
        yield from (Import(taken.lineno, module, alias.name) for alias in taken.names)


def nesting(body: list[ast.stmt]) -> int:
    """How deep the deepest statement of a body is nested."""
    return max((0, *(depth(statement) for statement in body)))


def depth(statement: ast.stmt) -> int:
    """How many nested blocks a statement has."""
    if not isinstance(statement, NESTING):
        return 0
    if isinstance(statement, ast.If) and [type(s) for s in statement.orelse] == [ast.If]:
        return max(1 + nesting(statement.body), depth(statement.orelse[0]))  # an elif
    inside = (value for _, value in ast.iter_fields(statement) if isinstance(value, list))
    return 1 + max(nesting(blocks(part)) for part in inside)


def blocks(part: list[ast.AST]) -> list[ast.stmt]:
    """The statements of a block's part, including those of handlers and cases."""
    found: list[ast.stmt] = []
    for item in part:
        if isinstance(item, ast.stmt):
            found.append(item)
        elif isinstance(item, ast.ExceptHandler | ast.match_case):
            found.extend(item.body)
    return found


def where(file: Path, line: int = 0) -> str:
    """The file and line, as editors understand them."""
    return f"{file.relative_to(ROOT)}:{line}" if line else str(file.relative_to(ROOT))


def layer_of(file: Path) -> str:
    """The name of a file of raft/ in LAYERS."""
    return ".".join(file.relative_to(ROOT / "raft").with_suffix("").parts)


def readme() -> str:
    """The README."""
    return (ROOT / "README.md").read_text()


def commands() -> str:
    """All code in the README: blocks, and words in backticks."""
    return "\n".join(re.findall(r"```.*?```|`[^`\n]+`", readme(), re.DOTALL))


def is_module(name: str) -> bool:
    """Whether `python -m name` finds one of our modules."""
    path = ROOT / name.removeprefix("kvorum.").replace(".", "/")
    return path.with_suffix(".py").is_file() or (path / "__main__.py").is_file()
