"""Runs one suite against one store, and parses its results."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree as ET

from prometheus_client.parser import text_string_to_metric_families

from tests import ROOT
from tests.etcd.compat import adapter
from tests.etcd.compat.report import Outcome, Run
from tests.etcd.servers import REFERENCE, running_etcd

BUILD = ROOT / "build" / "compat"
HARNESS = ROOT / "tests" / "etcd" / "compat" / "kubernetes"
TIMEOUT_S = 1200
GO_OUTCOMES = {"PASS": Outcome.PASSED, "FAIL": Outcome.FAILED, "SKIP": Outcome.SKIPPED}


class Kubernetes(NamedTuple):
    """Kubernetes' storage conformance tests."""

    cached: bool
    streamed: bool

    @property
    def name(self) -> str:
        path = "cached" if self.cached else "direct"
        return f"kubernetes-{path}-{'streamed' if self.streamed else 'paged'}"

    def run(self, program: Path, directory: Path) -> Run:
        # Each group starts with a test that needs a new server.
        first = self._run_group(program, directory / "default", "-test.skip=WithoutSnapshots")
        second = self._run_group(program, directory / "no-snapshots", "-test.run=WithoutSnapshots")
        return Run(first.outcomes | second.outcomes, first.error or second.error)

    def _run_group(self, program: Path, directory: Path, selection: str) -> Run:
        command = [str(BUILD / "kubernetes.test"), "-test.v", selection]
        command += [f"-cached={self.cached}", f"-streamed={self.streamed}"]
        # Frequent notifications would hide that the cache's progress requests go unanswered.
        flags = [] if self.cached else ["--watch-progress-notify-interval=1s"]
        with new_server(program, directory, *flags) as endpoint:
            run_logged([*command, f"-endpoint={endpoint}"], directory)
            streams = range_streams_served(endpoint)
        run = parse_go((directory / "output").read_text(errors="replace"))
        # Kubernetes silently falls back to Range if RangeStream is not implemented.
        if bool(streams) != self.streamed and not run.error:
            return run._replace(error=f"the server answered {streams} RangeStream calls")
        return run


class Tooz:
    """The coordination tests of OpenStack's tooz, whose etcd3gw driver uses JSON over HTTP."""

    name = "tooz"

    def run(self, program: Path, directory: Path) -> Run:
        report = directory / "junit.xml"
        settings = directory / "pytest.ini"  # keeps Kvorum's own settings from applying
        command = [str(BUILD / "tooz" / "bin" / "pytest"), "-v", f"--config-file={settings}"]
        command += [f"--junit-xml={report}", "--pyargs", "tooz.tests.test_coordination"]
        with new_server(program, directory) as endpoint:
            settings.touch()
            code = run_logged(command, directory, TOOZ_TEST_URL=f"etcd3+http://{endpoint}")
        if code not in (0, 1):  # 1 means that some tests failed
            return Run({}, f"pytest exited with code {code}")
        return parse_junit(report.read_text())


class EtcdCommon:
    """etcd's black-box tests, which start clusters of one and three members and call etcdctl."""

    name = "etcd-common"

    def run(self, program: Path, directory: Path) -> Run:
        command = ["go", "list", "-f", "{{.Dir}}", "go.etcd.io/etcd/tests/v3/common"]
        package = subprocess.check_output(command, cwd=HARNESS.with_name("etcd"), text=True)
        # The tests find their certificates relative to their package.
        return run_on_clusters(self.name, program, directory, Path(package.strip()))


class EtcdRobustness:
    """The traffic and the model of etcd's robustness tests, while members are killed and paused."""

    name = "etcd-robustness"

    def run(self, program: Path, directory: Path) -> Run:
        run = run_on_clusters(self.name, program, directory, directory, f"-report-dir={directory}")
        # The traffic is random, so a failure on etcd does not excuse one on Kvorum. Nor does it say
        # anything about Kvorum: the model's search sometimes times out on etcd's histories.
        failed = "" if program.parent == REFERENCE else ", ".join(run.tests(Outcome.FAILED))
        return run._replace(error=run.error or (failed and f"{failed} failed"))


def run_on_clusters(suite: str, program: Path, directory: Path, cwd: Path, *flags: str) -> Run:
    """Run tests that start their own members, each in a process, so that a panic ends only one."""
    tools = directory / "bin"
    tools.mkdir(parents=True)
    for tool in ("etcdctl", "etcdutl"):
        (tools / tool).symlink_to(REFERENCE / tool)
    if program.parent == REFERENCE:
        (tools / "etcd").symlink_to(program)
    else:
        adapter.install(tools / "etcd")
    command = [str(BUILD / f"{suite}.test"), f"-bin-dir={tools}", *flags]
    listed = subprocess.check_output([*command, "-test.list=."], text=True)
    outcomes: dict[str, Outcome] = {}
    for test in re.findall(r"^Test\w+$", listed, re.MULTILINE):
        log = directory / f"{test}.log"
        with log.open("w") as output, tempfile.TemporaryDirectory() as temporary:
            # The members exit with the test, because it holds their terminals.
            code = subprocess.call(
                [*command, "-test.v", f"-test.run=^{test}$", f"-test.timeout={TIMEOUT_S}s"],
                cwd=cwd,
                env=os.environ | {"TMPDIR": temporary},
                stdout=output,
                stderr=output,
            )
        outcomes |= parse_go(log.read_text(errors="replace"), subtests=True).outcomes
        if code:
            outcomes[test] = Outcome.FAILED
    return Run(outcomes)


def excused_tests() -> tuple[str, ...]:
    """Return the patterns in the table of excused tests in etcd-testing.md."""
    table = (
        (ROOT / "docs/internals/testing/etcd-testing.md")
        .read_text()
        .partition("| Excused test |")[2]
    )
    return tuple(re.findall(r"^\| `(\S+)` \|", table.partition("\n\n")[0], re.MULTILINE))


@contextmanager
def new_server(program: Path, directory: Path, *flags: str) -> Iterator[str]:
    """Run a server and yield its endpoint. Only its log remains in `directory`."""
    directory.mkdir(parents=True)
    try:
        with running_etcd(str(program), directory, *flags) as endpoint:
            yield endpoint
    finally:
        shutil.rmtree(directory / "data", ignore_errors=True)


def run_logged(command: list[str], directory: Path, **variables: str) -> int:
    with (directory / "output").open("w") as output:
        return subprocess.call(
            command,
            cwd=directory,
            env=os.environ | variables,
            stdout=output,
            stderr=output,
            timeout=TIMEOUT_S,
        )


def parse_go(output: str, *, subtests: bool = False) -> Run:
    indent = " *" if subtests else ""
    results = re.findall(rf"^{indent}--- (PASS|FAIL|SKIP): (\S+) ", output, re.MULTILINE)
    has_finished = re.search(r"^(PASS|FAIL)$", output, re.MULTILINE)
    outcomes = {name: GO_OUTCOMES[word] for word, name in results}
    return Run(outcomes, "" if has_finished else "the tests did not finish")


def parse_junit(report: str) -> Run:
    outcomes = {}
    for case in ET.fromstring(report).iter("testcase"):
        name, tags = f"{case.get('classname')}.{case.get('name')}", {child.tag for child in case}
        if tags & {"failure", "error"}:
            outcomes[name] = Outcome.FAILED
        else:
            outcomes[name] = Outcome.SKIPPED if "skipped" in tags else Outcome.PASSED
    return Run(outcomes)


def range_streams_served(endpoint: str) -> int:
    with closing(HTTPConnection(endpoint, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    return sum(
        int(sample.value)
        for family in text_string_to_metric_families(metrics)
        for sample in family.samples
        if sample.name == "grpc_server_handled_total"
        and (sample.labels["grpc_method"], sample.labels["grpc_code"]) == ("RangeStream", "OK")
    )


def omitted_kubernetes_tests() -> set[str]:
    """Return the tests that Kubernetes exports and that the harness does not call."""
    command = ["go", "doc", "-all", "k8s.io/apiserver/pkg/storage/testing"]
    declarations = subprocess.check_output(command, cwd=HARNESS, text=True)
    exported = re.findall(r"^func (Run(?!Benchmark)\w+)", declarations, re.MULTILINE)
    assert exported, "`go doc` lists no tests"
    called = re.findall(r"upstream\.(Run\w+)", (HARNESS / "storage_test.go").read_text())
    return set(exported) - set(called)
