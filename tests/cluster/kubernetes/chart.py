"""Renders the Helm chart."""

import json
import shutil
import subprocess
from typing import Any

import pytest
import yaml

from tests import ROOT

CHART = ROOT / "deploy/chart"
SCHEMA = json.loads((CHART / "values.schema.json").read_text())
REQUIRED = {"image": "kvorum", "keySecret": "kvorum-key"}

needs_helm = pytest.mark.skipif(not shutil.which("helm"), reason="needs helm")

Objects = dict[tuple[str, str], Any]


def helm(*arguments: str, chart: object = CHART, **values: object) -> str:
    """Run Helm on the chart, and return its output or raise `ValueError` with its complaint."""
    command = ["helm", *arguments, str(chart), "--values", "-"]
    text = json.dumps(REQUIRED | values)
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ValueError(done.stdout + done.stderr)
    return done.stdout


def render(release: str = "kvorum", namespace: str = "default", **values: object) -> Objects:
    """Return the objects of an installation, without its hooks, by kind and name."""
    text = helm("template", release, "--namespace", namespace, "--no-hooks", **values)
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text)}
