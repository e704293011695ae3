"""What the real Sentry SDK receives from child processes, and the guide that sets it up."""

import json
import re
import subprocess
import sys

import pytest

from tests import ROOT

pytest.importorskip("sentry_sdk")

pytestmark = pytest.mark.slow

PRELUDE = """
import functools, json, logging, sys, time
import kvorum, sentry_sdk
from kvorum.jobs import Queue, Scheduler
from sentry_sdk.integrations.logging import LoggingIntegration

class Printer(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            print(json.dumps(event), flush=True)

sentry_sdk.init = functools.partial(
    sentry_sdk.init, dsn="http://k@localhost/1", transport=Printer, auto_enabling_integrations=False
)
db = kvorum.Clerk(sys.argv[1:], timeout=30)
"""

WORKER = """
if {condition}:
    sentry_sdk.init(integrations=[LoggingIntegration(event_level=logging.ERROR)])

class Declined(Exception):
    pass

def charge(reason="scheduled"):
    raise Declined(reason)

def handle(job):
    try:
        charge(job.id)
    except Declined:
        if "log" in job.id:
            logging.getLogger("shop").exception("cannot charge %s", job.id)
        if "raise" in job.id:
            raise

if __name__ == "__main__":
    db.delete_prefix("")
    queue = Queue(db, "payments", max_attempts=1)
    for action in "raise", "log", "log and raise":
        queue.put("", id=action)
    with queue.work(handle, processes=True, background=True):
        while queue.counts() != (0, 0, 0, 2):
            time.sleep(0.01)
    with Scheduler(db) as scheduler:
        scheduler.cron("0 0 29 2 *", processes=True)(charge)
        while not scheduler.jobs():
            time.sleep(0.01)
        scheduler.trigger("charge")
        while not scheduler.history("charge"):
            time.sleep(0.01)
"""

FAILING_JOB = """
assert 0 < store.ttl(key) <= 500
enqueue(count_words, None)
failing = Queue(store, "default", max_attempts=1)
with failing.work(call, background=True):
    while not failing.counts().dead:
        time.sleep(0.01)
"""


@pytest.fixture
def events_of(cluster, tmp_path):
    def run(program: str):
        script = tmp_path / "worker.py"
        script.write_text(PRELUDE + program)
        output = subprocess.check_output([sys.executable, script, *cluster.endpoints], timeout=60)
        return [json.loads(line) for line in output.splitlines()]

    return run


@pytest.mark.exhaustive
@pytest.mark.parametrize("condition", ['__name__ == "__main__"', "True"], ids=["parent", "both"])
def test_each_exception_arrives_once_with_its_type_and_frames(events_of, condition):
    events = events_of(WORKER.format(condition=condition))
    for event, text in zip(events, ["raise", "log", "log and raise", "scheduled"], strict=True):
        (error,) = event["exception"]["values"]
        assert (error["module"], error["type"], error["value"]) == ("__main__", "Declined", text)
        frame = error["stacktrace"]["frames"][-1]
        assert frame["function"] == "charge" and "raise Declined" in frame["context_line"]
    assert "'payments'" in events[0]["logentry"]["message"]
    assert events[1]["logentry"]["message"] == "cannot charge %s"


@pytest.mark.exhaustive
def test_the_examples_for_users_of_rq_work(events_of):
    page = (ROOT / "docs/guides/applications/rq.md").read_text()
    examples = re.findall(r"^```python\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (event,) = events_of("".join(examples) + FAILING_JOB)
    assert event["exception"]["values"][0]["type"] == "AttributeError"
