"""The tools with which an operator watches a cluster.

Each function returns the tool's complaints, as lines that name their subject, such as a node.
"""

import json
import re
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any
from urllib.error import HTTPError
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from kvorum.jobs import JobCollector
from tests import ROOT
from tests.cluster.operations.fragile_cluster import FragileCluster
from tests.etcd.certificates import AUTHORITY_PEM
from tests.gateways.web.page import Page

Tool = Callable[[FragileCluster], list[str]]

HTTP_TIMEOUT_S = 10

EXPECTED_WARNINGS = {"backup", "load", "speed", "peer", "fsync"}
"""The cluster has no backup, and the machine that runs the tests may really be slow."""

HEALTHY_VALUES = {
    "up": 1,
    "kvorum_ready": 1,
    "kvorum_raft_has_leader": 1,
    "kvorum_regions_without_leader": 0,
    "kvorum_alarm_active": 0,
    "kvorum_restore_unfinished": 0,
    "kvorum_disk_full": 0,
    "kvorum_disk_hung": 0,
    "kvorum_etcd_gateway_up": 1,
    "kvorum_etcd_certificate_stale": 0,
    "kvorum_jobs_up": 1,
    "kvorum_schedule_failing": 0,
    "kvorum_schedule_overdue": 0,
}

CONDITIONS = {
    "alarm raised": "alarm ended",
    "disk full": "disk has space",
    "disk hung": "disk responds",
    "no leader": "has leader",
    "regions without leader": "regions have leaders",
    "restore unfinished": "restore finished",
}
"""The log events with which each state that refuses writes begins and ends."""

HEADLINE_SCRIPT = """
import { readFileSync } from "node:fs";
import { summary } from "./gateways/web/page/model/health.js";
const frame = JSON.parse(readFileSync(0));
const { sign, headline, rest, advice } = summary(frame, Infinity, frame.regions);
if (sign !== "healthy") console.log(`${sign}: ${headline} ${rest} ${advice}`);
"""

ALERT_MINUTES = 15
"""For how long the alerting rules see the current metrics, so that their delays pass."""


def status(deployment: FragileCluster) -> list[str]:
    lines = deployment.kvorum("status").splitlines()
    return [line for line in lines if re.match(r"node\d(, node\d)*: ", line)]


def status_json(deployment: FragileCluster) -> list[str]:
    return _problems(json.loads(deployment.kvorum("status", "--json"))["nodes"])


def doctor(deployment: FragileCluster) -> list[str]:
    complaints = []
    for finding in json.loads(deployment.kvorum("doctor", "--json"))["checks"]:
        is_warning = finding["result"] == "warning" and finding["check"] not in EXPECTED_WARNINGS
        if is_warning or finding["result"] == "failed":
            complaints.append("{subject}: {result} {check}: {detail}".format(**finding))
    return complaints


def page(deployment: FragileCluster) -> list[str]:
    return _problems(_settled_frame(deployment)["nodes"])


def headline(deployment: FragileCluster) -> list[str]:
    """Return the page's status line, as its own code computes it, unless all is well."""
    frame = json.dumps(_settled_frame(deployment))
    command = ["node", "--input-type=module", "-e", HEADLINE_SCRIPT]
    return subprocess.check_output(command, input=frame, cwd=ROOT, text=True).splitlines()


def conditions_in_log(deployment: FragileCluster) -> list[str]:
    """Return the log lines that have begun a state which no later line has ended."""
    complaints = []
    for name in deployment.names:
        lines = deployment.kvorum("logs", name, "--lines", "10000").splitlines()
        for begins, ends in CONDITIONS.items():
            events = [line for line in lines if re.search(f" {name} ({begins}|{ends})", line)]
            if events and f" {name} {begins}" in events[-1]:
                complaints.append(events[-1])
    return complaints


def jobs_tab(deployment: FragileCluster) -> list[str]:
    jobs = json.loads(_page(deployment).request("GET", "/api/jobs"))
    dead = [f"{each['name']}: dead letters" for each in jobs["queues"] if each["counts"]["dead"]]
    unattended = _flagged(jobs["queues"], "unattended")
    return dead + unattended + _flagged(jobs["schedules"], "failing", "overdue")


def schedule_list(deployment: FragileCluster) -> list[str]:
    lines = deployment.clerk_command("schedule", "list", "--json").splitlines()
    return _flagged(map(json.loads, lines), "failing", "overdue")


def livez(deployment: FragileCluster) -> list[str]:
    return _probe(deployment.names, deployment.web_url, "/livez")


def readyz(deployment: FragileCluster) -> list[str]:
    return _probe(deployment.names, deployment.web_url, "/readyz")


def native_readyz(deployment: FragileCluster) -> list[str]:
    return _probe(deployment.names, deployment.web_url, "/readyz?exclude=etcd")


def gateway_log(deployment: FragileCluster) -> list[str]:
    """Return each node's latest log line about its gateway, unless it says that it serves."""
    complaints = []
    for name in deployment.names:
        lines = deployment.kvorum("logs", name).splitlines()
        events = [line for line in lines if "gateway=etcd" in line]
        if events and "gateway serving" not in events[-1]:
            complaints.append(events[-1])
    return complaints


def etcd_health(deployment: FragileCluster) -> list[str]:
    return _probe(deployment.names, deployment.etcd_url, "/health")


def etcd_readyz(deployment: FragileCluster) -> list[str]:
    return _probe(deployment.names, deployment.etcd_url, "/readyz")


def metrics(deployment: FragileCluster) -> list[str]:
    return [
        f"{_series(sample)} {sample.value:g}"
        for sample in _scrape(deployment)
        if sample.name in HEALTHY_VALUES and sample.value != HEALTHY_VALUES[sample.name]
    ]


def alerts(deployment: FragileCluster) -> list[str]:
    """Return the labels of the alerts that would fire if the metrics stayed as they are."""
    series = [
        {"series": _series(sample), "values": f"{_value_for_promtool(sample):f}x{ALERT_MINUTES}"}
        for sample in _scrape(deployment)
    ]
    # This test expects no alerts, so promtool prints those that fire.
    query = {"expr": 'ALERTS{alertstate="firing"}', "eval_time": f"{ALERT_MINUTES}m"}
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    rules = str(ROOT / "deploy/alerts.yaml")
    file = deployment.directory / "alerts-test.yaml"
    file.write_text(json.dumps({"rule_files": [rules], "tests": [test]}))
    command = ["promtool", "test", "rules", str(file)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    firing = re.findall(r"alertname=[^}]*", output)
    assert firing or result.returncode == 0, output
    return firing


ALL: list[Tool] = [
    status,
    status_json,
    doctor,
    page,
    jobs_tab,
    schedule_list,
    livez,
    readyz,
    native_readyz,
    conditions_in_log,
    gateway_log,
    etcd_health,
    etcd_readyz,
    metrics,
    alerts,
]


def _page(deployment: FragileCluster) -> Page:
    config = deployment.config
    return Page(config.ports(config.nodes[0])["web"])


def _settled_frame(deployment: FragileCluster) -> dict[str, Any]:
    regions = None  # only some frames carry the map
    for frame in _page(deployment).frames():
        regions = frame.get("regions", regions)
        # The page calls a missing leader a problem only after it has seen that for a while.
        has_map = not frame.get("sharded") or (
            regions and all(each["leader"] or each["problem"] for each in regions["items"])
        )
        if has_map and all(node["state"] != "starting" for node in frame["nodes"]):
            return frame | {"regions": regions}
    raise AssertionError("the page's stream has ended")


def _problems(nodes) -> list[str]:
    return [f"{node['name']}: {each}" for node in nodes for each in node.get("problems", ())]


def _flagged(items, *flags: str) -> list[str]:
    return [f"{item['name']}: {flag}" for item in items for flag in flags if item[flag]]


def _probe(names: list[str], url_of: Callable[[str], str], path: str) -> list[str]:
    complaints = []
    for name in names:
        is_ok, text = _get(url_of(name) + path)
        if not is_ok:
            complaints.append(f"{name}: {text}")
    return complaints


def _scrape(deployment: FragileCluster) -> Iterator[Sample]:
    """Yield the samples that Prometheus would store."""
    for name in deployment.names:
        target = {"job": "kvorum", "instance": name}
        is_ok, text = _get(deployment.web_url(name) + "/metrics")
        yield Sample("up", target, int(is_ok))
        for family in text_string_to_metric_families(text if is_ok else ""):
            for sample in family.samples:
                yield sample._replace(labels=sample.labels | target)
    with deployment.clerk() as clerk:
        for family in JobCollector(clerk, timeout=HTTP_TIMEOUT_S).collect():
            yield from family.samples


def _value_for_promtool(sample: Sample) -> float:
    if sample.name == "kvorum_etcd_certificate_expiry_timestamp_seconds":
        return sample.value - time.time()  # promtool's clock starts at 0
    return sample.value


def _series(sample: Sample) -> str:
    labels = ", ".join(f"{name}={json.dumps(value)}" for name, value in sample.labels.items())
    return f"{sample.name}{{{labels}}}"


def _get(url: str) -> tuple[bool, str]:
    """Return whether a request succeeded, and its body or the reason why there is none."""
    https = HTTPSHandler(context=ssl.create_default_context(cadata=AUTHORITY_PEM))
    try:
        with build_opener(ProxyHandler({}), https).open(url, timeout=HTTP_TIMEOUT_S) as response:
            return True, response.read().decode()
    except HTTPError as error:
        with error:
            return False, error.read().decode()
    except OSError as error:
        return False, f"no response: {error}"
