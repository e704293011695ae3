"""The gateway serves very large requests from etcd's Go client. `steps.go` checks the responses."""

import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests import ROOT
from tests.etcd.servers import running_etcd
from tests.support.needs import needs_program

pytestmark = [pytest.mark.exhaustive, needs_program("go")]

SERVER = str(Path(sys.executable).with_name("kvorum-etcd"))
REQUEST_BYTES_MAX = 6 * 2**20


class Step(NamedTuple):
    """The arguments of one run of `steps.go`."""

    name: str
    prefix: str
    keys: int
    size: int = 0


CASES = {
    "long-keys": [Step("long-keys", "long/", 100, size=16_384)],
    "large-value": [Step("large-value", "large", 1, size=5 * 2**20)],
    "many-connections": [Step("connections", "watched", 5_000)],
    "many-leased-keys": [Step("many-leases", "event/", 220_000, size=256)],
    "one-large-lease": [Step("one-lease", "one/", 50_000, size=256)],
    "reads-of-many-keys": [
        Step("fill", "small/", 100_000, size=256),
        Step("count", "small/", 100_000),
        Step("first-page", "small/", 100_000),
        Step("replay", "small/", 100_000),
        Step("compare", "small/", 100_000),
        Step("txn-reads", "small/", 100_000),
    ],
    "history-of-a-hot-key": [
        Step("overwrite", "hot", 20_000, size=256),
        Step("history", "hot", 190),
    ],
    "large-deletes": [
        Step("fill", "a/", 200_000, size=64),
        Step("delete", "a/", 200_000),
        Step("last-revision", "a/", 200_000),
        Step("fill", "b/", 200_000, size=64),
        Step("delete-values", "b/", 200_000),
    ],
    "ranges-of-large-values": [
        Step("fill", "big/", 10_000, size=10_000),
        Step("range", "big/", 10_000),
        Step("ranges", "big/", 5_000),
    ],
}


@pytest.fixture(scope="module")
def client(tmp_path_factory):
    """Build `steps.go`, and return the program's path."""
    program = tmp_path_factory.mktemp("limits") / "steps"
    source = Path(__file__).with_name("steps.go")
    subprocess.check_call(["go", "build", "-o", program, source], cwd=ROOT / "tests/etcd/reference")
    return program


@pytest.mark.parametrize("case", CASES)
def test_very_large_requests_get_correct_responses(case, client, tmp_path):
    with running_etcd(SERVER, tmp_path, f"--max-request-bytes={REQUEST_BYTES_MAX}") as endpoint:
        for step in CASES[case]:
            subprocess.check_call([client, endpoint, *map(str, step)])
