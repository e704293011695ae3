"""The Jobs tab of an embedded node, under `kvorum web --data`, in a real browser."""

import json
import subprocess
import sys
from contextlib import contextmanager

import pytest

from kvorum.jobs import Queue, Scheduler

pytest.importorskip("playwright")

from playwright.sync_api import expect

import kvorum
from kvorum.gateways.web.jobs import DEAD_LETTERS_MAX
from kvorum.jobs.common import process_name
from tests import ROOT
from tests.gateways.browser import chromium, needs_chromium

pytestmark = [pytest.mark.slow, needs_chromium]

HOSTILE = "<img src=x onerror=document.title='stolen'>"


@contextmanager
def jobs_tab(*options: str):
    """Run `kvorum web` and open its Jobs tab, which must only read, and raise no exception."""
    command = [sys.executable, str(ROOT / "launcher.py"), "web", "--json", *options]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout
            url = json.loads(server.stdout.readline())["url"]
            with chromium() as browser:
                page = browser.new_page(timezone_id="Asia/Tokyo")
                errors = []
                methods = set()
                page.on("pageerror", lambda error: errors.append(error))
                page.on("request", lambda request: methods.add(request.method))
                page.goto(url)
                page.get_by_role("link", name="Jobs").click()
                yield page
                assert errors == [] and methods == {"GET"}
        finally:
            server.terminate()


def fail():
    raise ValueError(f"{HOSTILE}\nsecond line")


def test_the_tab_follows_queues_and_schedules_and_shows_their_text_verbatim(tmp_path):
    with kvorum.open(tmp_path / "data") as db, jobs_tab(f"--data={tmp_path}/data") as page:
        status = page.locator("#jobs h1")
        detail = page.locator("#jobs .chosen")
        expect(status).to_contain_text("No jobs.")

        queue = Queue(db, HOSTILE, max_attempts=1)
        ids = queue.put_many([HOSTILE] * (DEAD_LETTERS_MAX + 1))
        for _ in ids:
            with pytest.raises(ValueError, match="img"), queue.take():
                fail()
        expect(status).to_contain_text("21 dead letters")
        letter = detail.locator("details").nth(1)
        expect(letter.locator("summary .bad")).to_have_text(f"ValueError: {HOSTILE}")
        letter.locator("summary").click()
        expect(letter.locator("pre")).to_contain_text("Traceback")
        expect(letter.locator("p")).to_contain_text(HOSTILE)

        queue.put_many(["running", *["ready"] * 7])
        with queue.take():
            expect(detail.locator(".claimed")).to_contain_text(f"running{process_name()}")
            expect(detail.locator(".workers")).to_contain_text(f"{process_name()}1 job")
            expect(detail.get_by_role("img", name=" to 7")).to_be_visible()
        expect(letter.locator("pre")).to_be_visible()  # the updates have not closed it
        assert page.locator("#jobs img").count() == 0
        page.get_by_role("button", name="Next page").click()
        expect(detail.locator("summary code")).to_have_text(ids[-1:])

        scheduler = Scheduler(db)
        scheduler.cron("0 12 29 2 *", name="report")(fail)
        with scheduler:
            scheduler.trigger("report")
            expect(status).to_contain_text("1 failing schedule")
        page.get_by_role("button", name="report").click()
        expect(detail.locator(".runs pre")).to_have_text(f"ValueError: {HOSTILE}\nsecond line")
        expect(detail.locator(".facts")).to_contain_text("21:00:00 GMT+9")
        page.set_viewport_size({"width": 390, "height": 844})
        assert page.evaluate("document.documentElement.scrollWidth") <= 390

        queue.purge()
        scheduler.remove("report")
        expect(status).to_contain_text("Healthy.")


@pytest.mark.exhaustive
def test_a_user_sees_only_the_queues_that_they_may_read():
    with kvorum.Cluster(nodes=1) as cluster, cluster.clerk(30) as db:
        for name in "mails", "secret":
            Queue(db, name).put("job")
        db.admin.grant_permission("root", "admin")
        db.admin.add_user("root", "sesame", roles=["root"])
        db.admin.grant_permission("mailer", "read", prefix="mails//")
        db.admin.add_user("ann", "sesame", roles=["mailer"])
        with db.as_user(("root", "sesame")) as root:
            root.admin.enable_auth()

        with jobs_tab("--endpoints", cluster.endpoints[0], "--user", "ann:sesame") as page:
            expect(page.locator("#jobs h1")).to_have_text("Permission denied.")
            page.get_by_label("Filter jobs").fill("mails//")
            expect(page.locator("#jobs .queues button")).to_have_text(["mails"])
            read_secret = "fetch(`api/queue?id=${btoa('secret')}`).then((each) => each.status)"
            assert page.evaluate(read_secret) == 403
