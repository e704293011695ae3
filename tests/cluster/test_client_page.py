"""The examples of docs/client.md and docs/recipes.md, run in their order against a cluster."""

import ast
import asyncio
import inspect
import re

import pytest
import yaml

from kvorum import AsyncClerk, Clerk, Cluster
from tests import ROOT


@pytest.fixture
def names(tmp_path, monkeypatch):
    """What the examples find: config.yaml of a cluster, a clerk, and asyncio."""
    with Cluster(nodes=3) as cluster, cluster.clerk() as clerk:
        nodes = []
        for place, endpoint in enumerate(cluster.endpoints, 1):
            host, port = endpoint.split(":")
            node = {"name": f"node{place}", "id": place, "host": host}
            nodes.append(node | {"client_port": int(port), "peer_port": place})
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


@pytest.mark.parametrize(("page", "examples_min"), [("client.md", 6), ("recipes.md", 4)])
def test_the_examples_do_what_they_say(names, page, examples_min):
    """Each assertion in them holds."""
    text = (ROOT / "docs" / page).read_text()
    examples = re.findall(r"^```python\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    examples = [example for example in examples if "import pytest" not in example]
    assert len(examples) >= examples_min
    clerk = names["clerk"]
    for example in examples:
        code = compile(example, page, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        found = eval(code, names)
        if inspect.iscoroutine(found):
            asyncio.run(found)
        names["clerk"] = clerk  # an example may have closed its own
