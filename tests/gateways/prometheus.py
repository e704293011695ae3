"""The names of the regions' metrics, and Prometheus's own checker."""

import subprocess

from kvorum.gateways import metrics

REGION_KINDS = {"gauge": metrics.REGION_GAUGES, "counter": metrics.REGION_COUNTERS}
REGION_NAMES = {each.name for definitions in REGION_KINDS.values() for each in definitions}


def promtool(*words: str, stdin=""):
    """Run promtool and assert that it succeeds without warnings."""
    result = subprocess.run(
        ["promtool", *words], input=stdin, capture_output=True, text=True, check=False
    )
    assert (result.returncode, result.stderr) == (0, ""), result.stdout
