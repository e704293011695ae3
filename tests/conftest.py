"""Command-line options, test tiers, and isolation from a cluster that the developer is running."""

import asyncio
import gc
import inspect
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from contextlib import chdir
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

REQUIRED = ("hypothesis", "lmdb", "msgpack", "rich", "yaml", "zmq")

if missing := [package for package in REQUIRED if find_spec(package) is None]:
    raise SystemExit(f"the tests need {', '.join(missing)}; run `make env` to install them")

# pytest explains failed assertions only in test modules, unless it is told about the others.
pytest.register_assert_rewrite(*(f"tests.{path.stem}" for path in Path(__file__).parent.iterdir()))

import zmq  # noqa: E402 - checked above
from hypothesis import settings  # noqa: E402

from kvorum.concurrency.relay import logger  # noqa: E402
from kvorum.config import PREFIX, TESTING, Config  # noqa: E402
from kvorum.host.internal_errors import COPY_VARIABLE  # noqa: E402
from kvorum.platforms.descriptors import raise_descriptor_limit  # noqa: E402
from tests import RESERVATIONS, ROOT  # noqa: E402
from tests.support.workers import worker_count  # noqa: E402

# The processes that tests start import `kvorum` and `tests` from this checkout.
search_path = [str(ROOT / "build/editable"), str(ROOT), os.environ.get("PYTHONPATH")]
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, search_path))

raise_descriptor_limit()  # macOS starts with only 256

# Not a fixture, because modules may read the variables while they are collected.
for variable in list(os.environ):
    if variable.startswith(PREFIX):
        del os.environ[variable]
os.environ[TESTING] = "1"  # lets config files set the fields in `config.INTERNAL`

# A shell ignores SIGINT in a job that it starts with `&`, and nohup ignores SIGHUP. The processes
# that tests start would inherit that, whereas a handler is reset when they start.
for number in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(number) == signal.SIG_IGN:
        signal.signal(
            number, signal.default_int_handler if number == signal.SIGINT else lambda *_: None
        )

DEFAULT_ADDRESSES = {
    f"tcp://{address}" for node in Config().nodes for address in (node.client, node.peer)
}

# The tests start hundreds of nodes. Without cached bytecode, each one spends 0.2 s compiling.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

settings.register_profile("reproducible", derandomize=True, deadline=None, database=None)
settings.load_profile("reproducible")

TIERS = ("fast", "slow", "exhaustive", "serial")
"""`make test` runs the first tier, `make check` the first two, and `make check-all` all four."""


@pytest.fixture(scope="module", autouse=True)
def _release_ports() -> Iterator[None]:
    with RESERVATIONS:
        yield


@pytest.fixture(scope="module", autouse=True)
def _empty_working_directory() -> Iterator[None]:
    """Leave the checkout, because commands and clerks look for ./config.yaml and ./data."""
    with TemporaryDirectory(prefix="kvorum-test-") as directory, chdir(directory):
        yield


@pytest.fixture(autouse=True)
def _forbid_default_ports() -> Iterator[None]:
    """Fail a test that connects to the ports of `make up`, whether or not that is running."""
    connect, attempts = zmq.Socket.connect, set()

    def guarded_connect(socket, address):
        if address in DEFAULT_ADDRESSES:
            attempts.add(address)
            address = "tcp://127.0.0.1:1"  # an exception could get lost in a background thread
        return connect(socket, address)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(zmq.Socket, "connect", guarded_connect)
        yield
    assert not attempts, "the test connected to a default port: use tests/support/ports.py"


@pytest.fixture(scope="session", autouse=True)
def _hide_addresses(pytestconfig: pytest.Config) -> Iterator[None]:
    if not pytestconfig.getoption("--hide-addresses"):
        yield
        return
    # The mutants run in a copy of the sources that lacks the packages which this imports.
    from tests.support.hidden_addresses import hidden_addresses  # noqa: PLC0415

    with hidden_addresses():
        yield


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    """Exclude the records of earlier tests, which the clerk's log thread may still be handling."""
    logger.flush(timeout=30)
    return caplog


@pytest.fixture(scope="session", autouse=True)
def internal_errors(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The file in which nodes record the bugs that they survive. Delete it after planting one."""
    file = tmp_path_factory.mktemp("nodes") / "internal-errors.txt"
    os.environ[COPY_VARIABLE] = str(file)
    yield file
    _check_no_internal_errors(file)


@pytest.fixture(autouse=True)
def _forbid_internal_errors(internal_errors: Path) -> Iterator[None]:
    yield
    _check_no_internal_errors(internal_errors)


def _check_no_internal_errors(file: Path) -> None:
    if file.exists():
        tracebacks = file.read_text()
        file.unlink()
        pytest.fail(f"a node contained an exception:\n{tracebacks}")


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("kvorum")
    group.addoption("--tier", action="append", choices=TIERS, help="run only this tier; repeatable")
    group.addoption("--slow", action="store_true", help="run every tier")
    group.addoption("--seeds", type=int, default=300, help="number of simulation seeds to run")
    group.addoption("--upgrade-from", metavar="COMMIT", help="the old version in the upgrade test")
    group.addoption(
        "--hide-addresses", action="store_true", help="reach the nodes as through published ports"
    )
    group.addoption("--rewrite", action="store_true", help="update the scenarios' expected output")


def _tier_of(item: pytest.Item) -> str:
    """Return the tier of the closest marker, so that a test's own overrides its module's."""
    return next((marker.name for marker in item.iter_markers() if marker.name in TIERS), "fast")


def _selected_tiers(config: pytest.Config) -> Sequence[str]:
    requested: list[str] | None = config.getoption("--tier")
    if requested:
        return requested
    has_paths = config.args_source is config.ArgsSource.ARGS
    return TIERS if has_paths or config.getoption("--slow") else ["fast"]


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tiers = _selected_tiers(config)
    config.hook.pytest_deselected(items=[item for item in items if _tier_of(item) not in tiers])
    items[:] = [item for item in items if _tier_of(item) in tiers]


def pytest_collection_finish() -> None:
    """Keep the garbage collector from traversing the collected tests again and again."""
    gc.freeze()


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an `async def` test in a new event loop, and leave other tests to pytest."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    asyncio.run(test(**arguments))
    return True


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    return worker_count()
