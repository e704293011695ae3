"""A site is destroyed, and comes back from a bucket while its applications keep retrying."""

import re
import shutil
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from random import Random
from threading import Event
from typing import Any

import pytest

import kvorum
from kvorum import Clerk, OutcomeUnknown, Unavailable
from kvorum.cli.kvorum.main import main
from kvorum.client import Target
from kvorum.net.keys import FILE, KeySource
from tests import ROOT
from tests.backup.files import Cluster, names_in
from tests.cluster.backup.midway import suspended_midway
from tests.support.waiting import DEADLINE_S, until

pytestmark = pytest.mark.slow


@pytest.fixture
def values() -> dict[str, bytes]:
    """Enough data for an upload in two parts."""
    return {f"{number}/data": Random(number).randbytes(600_000) for number in range(10)}


@contextmanager
def application(clerk: Clerk) -> Iterator[Callable[[str], None]]:
    """Keep reading and writing, and fail if the keys are ever missing.

    Yields a function that waits until the application is next "served" or "refused".
    """
    outcomes: list[str] = []
    stop = Event()

    def work() -> None:
        while not stop.wait(0.05):
            try:
                assert clerk.exists("0/data", timeout=1) and clerk.exists("9/data", timeout=1)
                clerk.put("5/visits", str(len(outcomes)), timeout=1)
                outcomes.append("served")
            except (Unavailable, OutcomeUnknown) as error:
                outcomes.append("refused" if "has not finished" in str(error) else "down")

    def wait_until(outcome: str) -> None:
        seen = len(outcomes)
        until(lambda: outcome in outcomes[seen:] or worker.done(), what=outcome)
        assert not worker.done(), worker.exception()

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work)
        try:
            yield wait_until
        finally:
            stop.set()
            worker.result()


def fail_two_uploads(s3_server, bucket, selected):
    command = ["backup", "run", bucket, "--keep", "1", *selected]
    before = names_in(bucket)
    with suspended_midway(*command) as uploader:
        uploader.kill()
    with suspended_midway(*command) as uploader:
        s3_server.kill()
        uploader.send_signal(signal.SIGCONT)
        _, error = uploader.communicate(timeout=DEADLINE_S)
        assert uploader.returncode == 1
        assert "cannot reach the bucket" in error.splitlines()[-1]
    s3_server.start()
    s3_server.wait_until_writable()
    assert names_in(bucket) == before


@pytest.mark.exhaustive
def test_a_sharded_cluster_with_authentication(
    make_cluster, s3_server, bucket, values, monkeypatch
):
    cluster = make_cluster(3, module="tests.cluster.harness.ordinary_node")
    selected = ["--config", str(cluster.config_file(1)), "--data", str(cluster.directory)]
    back_up = ["backup", "run", bucket, "--keep-daily", "1", *selected]
    bootstrap = ["bootstrap", "--from", bucket, *selected]
    assert main(["bootstrap", *selected]) == 0
    target = Target(cluster.endpoints(), KeySource(cluster.key).operator())
    with Clerk(target, timeout=DEADLINE_S) as operator:
        operator.create_space("orders", sharded=True)
        operator.admin.split_region("orders", "5/")
        for key, value in values.items():
            operator.space("orders").put(key, value)
        operator.admin.add_role("writer")
        operator.admin.grant_permission("writer", "read", "", space="orders")
        operator.admin.grant_permission("writer", "write", "", space="orders")
        operator.admin.add_user("app", "secret", roles=["writer"])
        operator.admin.enable_auth()
    with (
        Clerk(cluster.endpoints(), login=("app", "secret"), timeout=DEADLINE_S) as clerk,
        application(clerk.space("orders")) as wait_until,
    ):
        wait_until("served")
        assert main(back_up) == 0
        (saved,) = names_in(bucket)
        fail_two_uploads(s3_server, bucket, selected)
        assert main(bootstrap) == 2

        cluster.kill()
        cluster.remove_data()
        cluster.start()
        with suspended_midway(*bootstrap) as command:
            command.kill()
        wait_until("refused")
        assert main(back_up) == 1
        assert main(bootstrap) == 0

        wait_until("served")
        assert all(clerk.space("orders").get(key) == value for key, value in values.items())
        assert main(back_up) == 0
        assert saved not in names_in(bucket)
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "revoked")
        assert main(bootstrap) == 0
    anonymous = Clerk(cluster.endpoints(), timeout=DEADLINE_S)
    with anonymous, pytest.raises(kvorum.PermissionDenied):
        anonymous.space("orders").get("0/data")


def run_the_guides_job(db, bucket, data):
    guide = (ROOT / "docs/guides/applications/embedded.md").read_text()
    examples = re.findall(r"^```python\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)
    (example,) = (each for each in examples if "def back_up" in each)
    example = example.replace("s3://backups/app", bucket).replace("/var/lib/app/kv", str(data))
    names: dict[str, Any] = {"db": db}
    exec(example, names)
    names["scheduler"].stop()  # instead of waiting for the next run
    names["back_up"]()


def test_an_embedded_node(tmp_path, s3_server, bucket, values):
    data = tmp_path / "kv"
    selected = ["--data", str(data)]
    bootstrap = ["bootstrap", "--embedded", "--from", bucket, *selected]
    with kvorum.open(data, timeout=DEADLINE_S) as db:
        for key, value in values.items():
            db.put(key, value)
        with application(db) as wait_until:
            wait_until("served")
            run_the_guides_job(db, bucket, data)
            fail_two_uploads(s3_server, bucket, selected)
    shutil.copy(data / FILE, tmp_path)

    assert main(["down", *selected]) == 0
    shutil.rmtree(data)
    data.mkdir()
    shutil.copy(tmp_path / FILE, data)
    with suspended_midway(*bootstrap) as command:
        command.kill()
    with kvorum.open(data, timeout=DEADLINE_S) as db, application(db) as wait_until:
        wait_until("refused")
        Cluster().add(bucket, "2999-01-01")  # it must not keep the restore from resuming
        assert main(bootstrap) == 0

        wait_until("served")
        assert all(db.get(key) == value for key, value in values.items())
    assert main(["down", *selected]) == 0
