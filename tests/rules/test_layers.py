"""Checks the import structure, the purity of the sans-IO cores, and the declared dependencies."""

import ast
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from functools import cache
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path
from typing import NamedTuple

import pytest

import kvorum
from tests import ROOT
from tests.rules.packages import CORES, MAY_IMPORT, SHIPPED, files

LIBRARY_USERS = {
    "obstore": {"backup"},
    "zmq": {"net", "actors", "cluster"},
    "lmdb": {"storage"},
    "click": {"cli"},
    "argparse": {"sim"},
    "rich": {"cli"},
    "ctypes": {"platforms"},
    "resource": {"platforms"},
    "celery": {"jobs"},
    "apscheduler": {"jobs"},
}
"""Libraries that are confined to certain packages."""

RAFT_LAYERS = [
    *("core", "ready", "election", "replication", "snapshot", "roles", "transfer", "reads"),
    *(
        "membership",
        "timeouts",
        "invariants",
        "state.record",
        "state.progress",
        "state.log",
        "state.quorum",
    ),
]
"""The modules of raft/. Each imports only those after it."""

IMPURE = {
    *("asyncio", "multiprocessing", "queue", "signal", "subprocess", "threading"),
    *("datetime", "time", "random", "secrets", "uuid", "logging"),
    *("io", "os", "pathlib", "shutil", "tempfile", "select", "selectors", "socket"),
}

NOT_PORTABLE = re.compile(
    r"""
    /(proc|sys|dev/fd|dev/shm)(/.*)? | ipc://@.* | sys\.platform | os\.name | platform\.system
    | os\.(fsync|fdatasync|posix_f\w+|pipe2|splice|copy_file_range|getrandom|unshare|setns)
    | os\.((pidfd|eventfd|memfd|timerfd|sched_)\w*|\w+xattr|O_(DIRECT|TMPFILE|PATH|NOATIME))
    | signal\.(sigwaitinfo|sigtimedwait|pidfd_send_signal|SIGRT\w+|SIGPWR)
    | select\.(epoll|kqueue|POLLRDHUP) | time\.CLOCK_\w+ | mmap\.MADV_\w+ | fcntl\.F_\w+
    | (socket|tcp)\.(TCP_(?!NODELAY)\w+|SO_PEERCRED|SOCK_(CLOEXEC|NONBLOCK)|MSG_(MORE|NOSIGNAL))
    """,
    re.VERBOSE,
)
"""Paths and names that Linux or macOS lacks, or that behave differently on the two."""

DISTRIBUTIONS = {
    "google": "protobuf",
    "prometheus_client": "prometheus-client",
    "yaml": "PyYAML",
    "zmq": "pyzmq",
}

EXTRAS = {
    "cloud": "backup/bucket",
    "etcd": "gateways/etcd",
    "celery": "jobs/celery",
    "apscheduler": "jobs/apscheduler",
}
"""The code that may import the libraries of each extra."""

INTEGRATIONS = "jobs/apscheduler", "jobs/celery", "jobs/integration"


class Import(NamedTuple):
    """One imported name."""

    location: str
    name: str  # absolute and dotted
    is_relative: bool

    @property
    def library(self) -> str:
        return self.name.partition(".")[0]

    @property
    def package(self) -> str | None:
        """The package of Kvorum that the name is in, if any."""
        return self.name.split(".")[1] if self.name.startswith("kvorum.") else None


@pytest.mark.parametrize("package", MAY_IMPORT)
def test_imports_point_down(package):
    allowed = MAY_IMPORT[package] | {package, None, "__version__"}
    upward = [each for each in imports(package) if each.package not in allowed]
    assert upward == []


def test_gateways_backups_and_jobs_do_not_import_the_server_side_of_kv():
    shared = (
        "kvorum.kv.clerk.",
        "kvorum.kv.commands.",
        "kvorum.kv.fair_queue.",
        "kvorum.kv.shares.",
    )
    used = [each for each in imports("gateways", "backup", "jobs") if each.package == "kv"]
    assert [each for each in used if not each.name.startswith(shared)] == []


def test_the_client_loads_nothing_from_jobs():
    """`cluster/` may import `jobs/` for its doctor, so only a process shows what `open` loads."""
    program = "import sys; from kvorum import *; from kvorum import open; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert "kvorum.cluster.embedded.api" in modules and "kvorum.jobs" not in modules


def test_integrations_use_only_the_public_client():
    public = {f"kvorum.client.{name}" for name in kvorum.__all__}
    allowed = public | {  # these concern the process, and not the cluster
        "kvorum.client.tracebacks.log_error",
        "kvorum.concurrency.threads.check_uwsgi_allows_threads",
        "kvorum.platforms.signals.StopRequests",
    }
    used = imports(*INTEGRATIONS)
    assert {each.name for each in used if each.package not in (None, "jobs")} <= allowed


def test_commands_do_not_import_the_state_machine():
    own = ("kvorum.kv.commands.", "kvorum.messages.")
    used = [each for each in imports("kv/commands") if each.package]
    assert used and [each for each in used if not each.name.startswith(own)] == []


def test_modules_have_no_import_cycle():
    graph = TopologicalSorter[str]()
    sources = files("__init__", "launcher", "bench", *MAY_IMPORT)
    modules = {_module(file).removesuffix(".__init__"): file for file in sources}
    for module, file in modules.items():
        for each in _imports_of(file):
            if each.name == "kvorum.__version__":  # the root imports its other names lazily
                continue
            graph.add(module, each.name if each.name in modules else each.name.rpartition(".")[0])
    graph.prepare()  # raises CycleError


def test_the_parts_of_cluster_have_no_import_cycle():
    """Two packages can import each other although none of their modules do."""
    graph = TopologicalSorter[str]()
    for file in files("cluster"):
        part = _module(file).split(".")[2]
        used = {each.name.split(".")[2] for each in _imports_of(file) if each.package == "cluster"}
        graph.add(part, *used - {part})
    graph.prepare()  # raises CycleError


def test_the_torture_checker_shares_no_code_with_the_store():
    own = ("kvorum.torture.checker.", "kvorum.torture.history.")
    used = [each for each in imports("torture/checker", "torture/history") if each.package]
    assert used and [each for each in used if not each.name.startswith(own)] == []


def test_imports_inside_the_package_are_relative():
    absolute = [each for each in imports(*MAY_IMPORT, "bench") if not each.is_relative]
    assert [each for each in absolute if each.library == "kvorum"] == []


@pytest.mark.parametrize("library", LIBRARY_USERS)
def test_libraries_are_confined(library):
    others = MAY_IMPORT.keys() - LIBRARY_USERS[library]
    assert [each for each in imports(*others) if each.library == library] == []


def test_raft_modules_import_only_lower_ones():
    modules = {_module(file).removeprefix("kvorum.raft."): file for file in files("raft")}
    modules = {name: file for name, file in modules.items() if file.stem != "__init__"}
    assert modules.keys() == set(RAFT_LAYERS)
    for name, file in modules.items():
        lower = tuple(f"kvorum.raft.{each}." for each in RAFT_LAYERS[RAFT_LAYERS.index(name) + 1 :])
        used = [each for each in _imports_of(file) if each.package == "raft"]
        assert [each for each in used if not f"{each.name}.".startswith(lower)] == []


def test_cores_use_no_clock_socket_disk_or_global_randomness():
    impure = [each for each in imports(*CORES) if each.library in IMPURE]
    assert [
        each for each in impure if each.name not in ("random.Random", "datetime.timedelta")
    ] == []
    assert list(_calls({"Random", "open", "input"}, *CORES)) == []


def test_only_the_platform_module_depends_on_the_operating_system():
    assert _not_portable("platforms")
    assert _not_portable("__init__", "launcher", *set(SHIPPED) - {"platforms"}) == []


@pytest.mark.parametrize(
    ("pattern", "owners"),
    [
        pytest.param("getpid|register_at_fork", ["concurrency/forks.py"], id="forks"),
        pytest.param("create_task|ensure_future", ["concurrency/tasks.py"], id="eager tasks"),
        pytest.param(r"time\.monotonic|from time import", [], id="freezegun"),
        pytest.param(r"threading\.(Condition|Semaphore)", [], id="signal handlers"),
    ],
)
def test_the_client_guards_against_each_habit_of_applications_in_one_place(pattern, owners):
    sources = set(files("actors/clerk", "client", "concurrency", "jobs")) - {*files(*INTEGRATIONS)}
    users = [file for file in sources if re.search(pattern, file.read_text())]
    assert users == [ROOT / owner for owner in owners]


def test_only_metrics_are_looked_up_by_name():
    """A misspelled counter reads as healthy, so decisions use `NodeHealth`, which mypy checks."""
    lookup = re.compile(
        r"""counters(?:\(.*\))?(?:\.get\(|\[)["'](\w+)["'](?!\] =)"""
        r"""|"(\w+)" (?:not )?in \S*counters"""
    )
    sources = [file.read_text() for file in files(*set(SHIPPED) - {"messages"})]
    lines = [line for text in sources for line in text.splitlines() if "counters" in line]
    names = {read or tested for line in lines for read, tested in lookup.findall(line)}
    assert names == {"memory_bytes", "leases", "watches"}


def test_directories_are_created_durably():
    """The exceptions are temporary, or are synced together with their first contents."""
    files = [file for package in SHIPPED for file in (ROOT / package).rglob("*.py")]
    assert {str(file.relative_to(ROOT)) for file in files if ".mkdir(" in file.read_text()} == {
        "cli/kvorum/torture.py",
        "platforms/files.py",
        "storage/directory.py",
        "storage/lmdb_env.py",
    }


def test_only_the_cli_prints():
    assert list(_calls({"print", "input"}, *set(SHIPPED) - {"cli"})) == []


@pytest.mark.slow
def test_tests_do_not_sleep():
    sleeps = [each.location for each in imports("tests") if each.name == "time.sleep"]
    # These may sleep, to pace their load.
    loads = {*files("tests/cluster/stress"), ROOT / "tests/cluster/kubernetes/writer.py"}
    for file in set(files("tests")) - loads:
        attributes = (node for node in _nodes(file) if isinstance(node, ast.Attribute))
        sleeps += [
            f"{file}:{node.lineno}" for node in attributes if ast.unparse(node) == "time.sleep"
        ]
    assert sleeps == []


def test_nothing_imports_a_test_module():
    """What tests share belongs in a module beside them that is named for what it holds."""
    sources = [
        *ROOT.glob("*.py"),
        *files(*MAY_IMPORT, "bench", "deploy", "docs", "examples", "tests"),
    ]
    sources.append(ROOT / "tests/etcd/cluster")  # a script without a suffix
    test_modules = {file.stem for file in sources if file.stem.startswith("test_")}
    # Parsing every file would take seconds.
    suspects = [file for file in sources if re.search(r"(?<!def )\btest_", file.read_text())]
    used = [each for file in suspects for each in (*_imports_of(file), *_imports_by_name(file))]
    assert [each for each in used if test_modules.intersection(each.name.split("."))] == []


def test_declared_dependencies_are_those_imported():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    optional = set(imports(*EXTRAS.values()))

    def names(requirements: list[str]) -> set[str]:
        return {re.split(r"[^\w.-]", requirement)[0] for requirement in requirements}

    def distributions(imported: set[Import]) -> set[str]:
        libraries = {each.library for each in imported} - sys.stdlib_module_names
        not_at_runtime = {"kvorum", "pytest", "typing_extensions"}
        return {DISTRIBUTIONS.get(name, name) for name in libraries - not_at_runtime}

    required = names(project["dependencies"])
    assert distributions(set(imports(*SHIPPED)) - optional) == required
    for extra, package in EXTRAS.items():
        declared = names(project["optional-dependencies"][extra])
        assert distributions(set(imports(package))) - required == declared


def test_a_map_of_a_package_lists_every_module():
    """A package's docstring is a map if it names most of the modules, not only where to start."""
    omitted = []
    for init in (file for file in files(*MAY_IMPORT) if file.stem == "__init__"):
        modules = {file.name for file in init.parent.glob("[!_]*.py")}
        unnamed = modules - set(re.findall(r"\w+\.py", init.read_text()))
        if len(modules) > 5 and 2 * len(unnamed) < len(modules):
            omitted += [init.with_name(name) for name in unnamed]
    assert omitted == []


def test_links_and_referenced_files_exist():
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    broken = [
        f"{page}: {link}"
        for page in pages
        for link in re.findall(r"\]\(([^)#:]+)[^):]*\)", _prose(page))
        if not (page.parent / link).exists()
    ]
    folders = "|".join([*MAY_IMPORT, "bench", "docs", "tests"])
    broken += [
        f"{file}: {path}"
        for file in [*pages, *files(*MAY_IMPORT, "bench")]
        for path in re.findall(rf"(?<![\w/.[])(?:{folders})/[\w/-]+\.(?:py|md)\b", file.read_text())
        if not (ROOT / path).exists()
    ]
    assert broken == []


def _prose(page: Path) -> str:
    """Return a page without its code blocks, in which `table[key](value)` looks like a link."""
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def imports(*packages: str) -> list[Import]:
    """Return all imports of these packages, including those for typing or inside functions."""
    return [each for file in files(*packages) for each in _imports_of(file)]


def _imports_of(file: Path) -> Iterator[Import]:
    parent = _module(file).rpartition(".")[0]
    for node in _nodes(file):
        if isinstance(node, ast.Import | ast.ImportFrom):
            location, prefix, level = f"{file.relative_to(ROOT)}:{node.lineno}", "", 0
            if isinstance(node, ast.ImportFrom):
                level = node.level
                prefix = resolve_name("." * level + (node.module or ""), parent) + "."
            yield from (Import(location, prefix + alias.name, level > 0) for alias in node.names)


def _imports_by_name(file: Path) -> Iterator[Import]:
    """Yield the imports that are written as calls, such as `import_module("name")`."""
    importers = ("import_module", "__import__", "importorskip", "run_module")
    for node in _nodes(file):
        match node:
            case ast.Call(
                ast.Name(function) | ast.Attribute(_, function), [ast.Constant(str(name)), *_]
            ) if function in importers:
                yield Import(f"{file.relative_to(ROOT)}:{node.lineno}", name, name.startswith("."))


def _not_portable(*packages: str) -> list[tuple[str, str]]:
    used = [(each.location, each.name) for each in imports(*packages)]
    for file in files(*packages):
        for node in _nodes(file):
            match node:
                case ast.Attribute(ast.Name(module), name) | ast.Call(
                    ast.Name("getattr"), [ast.Name(module), ast.Constant(str(name)), *_]
                ):
                    used.append((f"{file}:{node.lineno}", f"{module}.{name}"))
                case ast.Constant(str(text)):
                    used.append((f"{file}:{node.lineno}", text))
    return [(location, name) for location, name in used if NOT_PORTABLE.fullmatch(name)]


def _calls(functions: set[str], *packages: str) -> Iterator[str]:
    for file in files(*packages):
        for node in _nodes(file):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") in functions:
                yield f"{file.relative_to(ROOT)}:{node.lineno}"


def _module(file: Path) -> str:
    return ".".join(("kvorum", *file.relative_to(ROOT).with_suffix("").parts))


@cache
def _nodes(file: Path) -> list[ast.AST]:
    return list(ast.walk(ast.parse(file.read_text())))
