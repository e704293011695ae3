"""Command-line options, test tiers, and isolation from a cluster that the developer is running."""

import gc
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import chdir
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

REQUIRED = ("hypothesis", "lmdb", "msgpack", "rich", "yaml", "zmq", "zstandard")

if missing := [package for package in REQUIRED if find_spec(package) is None]:
    raise SystemExit(f"the tests need {', '.join(missing)}; run `make env` to install them")

import zmq  # noqa: E402 - checked above
from hypothesis import settings  # noqa: E402

from kvorum.config import PREFIX, TESTING, Config  # noqa: E402
from tests import RESERVATIONS, ROOT  # noqa: E402

# The processes that tests start import `kvorum` and `tests` from this checkout.
os.environ["PYTHONPATH"] = f"{ROOT / 'build/editable'}{os.pathsep}{ROOT}"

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

SLOW = (
    "tests/bench/",
    "tests/cli/clerk/test_sharded.py",
    "tests/cli/kvorum/test_hosts_and_keys.py",
    "tests/cli/kvorum/test_members.py",
    "tests/cli/kvorum/test_waiting.py",
    "tests/client/faults/",
    "tests/client/test_admin.py",
    "tests/client/test_pytest_plugin.py",
    "tests/client/test_sharded.py",
    "tests/client/test_target.py",
    "tests/client/test_temporary_cluster.py",
    "tests/client/test_transactions_across_regions.py",
    "tests/cluster/backup/",
    "tests/cluster/coordination/",
    "tests/cluster/examples/test_client_page.py",
    "tests/cluster/faults/test_damage.py",
    "tests/cluster/faults/test_kill_leader.py",
    "tests/cluster/faults/test_machine_faults.py",
    "tests/cluster/machines/",
    "tests/cluster/members/",
    "tests/cluster/mit/",
    "tests/cluster/operations/test_doctor.py",
    "tests/cluster/operations/test_incidents.py",
    "tests/cluster/operations/test_node_logs.py",
    "tests/cluster/operations/test_systemd.py",
    "tests/cluster/regions/test_clients.py",
    "tests/cluster/regions/test_commands.py",
    "tests/cluster/regions/test_faults.py",
    "tests/cluster/regions/test_leases.py",
    "tests/cluster/regions/test_limits.py",
    "tests/cluster/security/",
    "tests/cluster/tinykv/",
    "tests/cluster/upgrades/",
    "tests/contrib/",
    "tests/etcd/differential/",
    "tests/etcd/gateway/test_auth.py",
    "tests/etcd/gateway/test_gateway.py",
    "tests/etcd/gateway/test_members.py",
    "tests/etcd/gateway/test_watch.py",
    "tests/etcd/test_",
    "tests/fuzz/",
    "tests/gateways/test_jobs_in_browser.py",
    "tests/gateways/test_page_in_browser.py",
    "tests/gateways/test_regions_in_browser.py",
    "tests/gateways/web/test_real_cluster.py",
    "tests/kv/state/test_machine_against_model.py",
    "tests/recipes/test_examples.py",
    "tests/recipes/test_lock_costs.py",
    "tests/rules/test_packaging.py",
    "tests/sim/test_core.py",
    "tests/sim/test_member_changes.py",
    "tests/sim/test_merges.py",
    "tests/sim/test_nodes.py",
    "tests/sim/test_reading_alone.py",
    "tests/sim/test_regions.py",
    "tests/sim/test_seeds.py",
    "tests/sim/test_transactions.py",
    "tests/storage/crashes/",
    "tests/storage/mvcc/test_model.py",
    "tests/storage/test_snapshot.py",
    "tests/test_budgets.py",
    "tests/test_site.py",
    "tests/tutorials/",
)
"""The suites that run only with --slow. Individual tests can be marked `slow` as well."""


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
    assert not attempts, "the test connected to a default port: use tests/ports.py"


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("kvorum")
    group.addoption("--slow", action="store_true", help="also run the slow suites and the mutants")
    group.addoption("--seeds", type=int, default=300, help="number of simulation seeds to run")
    group.addoption("--upgrade-from", metavar="COMMIT", help="the old version in the upgrade test")
    group.addoption("--rewrite", action="store_true", help="update the scenarios' expected output")


def _runs_only_fast_tests(config: pytest.Config) -> bool:
    return not config.getoption("--slow") and config.args_source is not config.ArgsSource.ARGS


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the slow suites, whose tools `make test` does not install."""
    path = f"{os.path.relpath(collection_path, config.rootpath)}/"
    return (path.startswith(SLOW) and _runs_only_fast_tests(config)) or None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the slow tests unless --slow is given or paths were named on the command line."""
    for item in items:
        if item.nodeid.startswith(SLOW):
            item.add_marker("slow")
    if _runs_only_fast_tests(config):
        config.hook.pytest_deselected(items=[it for it in items if it.get_closest_marker("slow")])
        items[:] = [item for item in items if not item.get_closest_marker("slow")]


def pytest_collection_finish() -> None:
    """Keep the garbage collector from traversing the collected tests again and again."""
    gc.freeze()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """Use more workers than cores, because cluster tests often wait for timeouts."""
    return (os.cpu_count() or 1) * 3 // 2
