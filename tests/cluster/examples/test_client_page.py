"""Runs the examples in the guides to the client and its recipes against a real cluster."""

import ast
import asyncio
import inspect
import re
from typing import Any

import pytest
import yaml

import kvorum
from kvorum import AsyncClerk, Clerk, Cluster
from kvorum.cli.kvorum.main import main
from kvorum.jobs import Scheduler
from tests import ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture
def namespace(tmp_path, monkeypatch):
    """Start a cluster, write its config.yaml, and yield the examples' global namespace."""
    with Cluster(nodes=3) as cluster, cluster.clerk() as clerk:
        nodes = []
        for node_id, endpoint in enumerate(cluster.endpoints, 1):
            host, port = endpoint.split(":")
            node = {"name": f"node{node_id}", "id": node_id, "host": host}
            nodes.append(node | {"client_port": int(port), "peer_port": node_id})
        (tmp_path / "config.yaml").write_text(yaml.safe_dump({"nodes": nodes}))
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("KVORUM_ENDPOINTS", ",".join(cluster.endpoints))
        yield {
            "clerk": clerk,
            "db": clerk,
            "Clerk": Clerk,
            "AsyncClerk": AsyncClerk,
            "asyncio": asyncio,
        }


@pytest.mark.parametrize(
    ("page", "examples_min"),
    [("client.md", 6), ("recipes.md", 4), ("queue.md", 4), ("scheduler.md", 1)],
)
def test_examples_run_and_their_assertions_hold(namespace, page, examples_min):
    text = (ROOT / "docs/guides/applications" / page).read_text()
    examples = re.findall(r"^```python\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    examples = [example for example in examples if "import pytest" not in example]
    assert len(examples) >= examples_min
    clerk = namespace["clerk"]
    for example in examples:
        code = compile(example, page, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        result = eval(code, namespace)
        if inspect.iscoroutine(result):
            asyncio.run(result)
        namespace["clerk"] = clerk  # an example may have rebound it to a clerk that is now closed


async def test_the_asyncio_example_runs_a_worker_and_a_scheduler(tmp_path, monkeypatch, capsys):
    pytest.importorskip("fastapi")
    text = (ROOT / "docs/guides/applications/queue.md").read_text()
    (example,) = re.findall(
        r"^## With asyncio\n.*?^```py\n(.*?)^```", text, re.MULTILINE | re.DOTALL
    )
    monkeypatch.chdir(tmp_path)
    namespace: dict[str, Any] = {}
    exec(example, namespace)
    app = namespace["app"]
    printed: set[str] = set()

    def has_sent_both() -> bool:
        printed.update(capsys.readouterr().out.splitlines())
        return printed >= {"sending a welcome to Ann", "sending the digest"}

    def trigger_digest() -> None:
        with kvorum.open("app-data") as db:
            Scheduler(db).trigger("daily_digest")

    try:
        async with app.router.lifespan_context(app):
            await namespace["welcome"]("Ann")
            await asyncio.to_thread(trigger_digest)
            await asyncio.to_thread(until, has_sent_both)
    finally:
        main(["down", "--data", "app-data"])
