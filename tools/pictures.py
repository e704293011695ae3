"""Regenerates docs/pictures: python -m tools.pictures.

It starts a real cluster and kills the leader through the page. The animation replays the recorded
frames on a fake clock that waits for each screenshot, so it is smooth on any machine.
"""

import json
import random
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from PIL import Image
from playwright.sync_api import Browser, Page, expect

from kvorum import Clerk, op
from kvorum.jobs import Job, Queue, Scheduler
from tests import ROOT
from tests.cluster.harness.deployment import Deployment
from tests.gateways.browser import chromium
from tests.support.waiting import pause

PICTURES = ROOT / "docs/pictures"
WIDTH = 1240
HEIGHT = 900
FILM_HEIGHT = 515
FILM_SIZE = (992, 412)

BEFORE_MS, AFTER_MS, REST_MS = 12_000, 6_000, 3_000
"""The waits before the kill, between the kill and the restart, and after the restart."""

FILMED_MS = (-3_500, 5_000)
"""The animation's window around the kill. The first second is cut, because the page is empty."""

STEP_MS = 100

RECORD = """
  window.recorded = [];
  window.EventSource = class extends EventSource {
    constructor(address) {
      super(address);
      this.addEventListener("message", (event) => recorded.push(JSON.parse(event.data)));
    }
  };
"""

PLAY = """
  const frames = FRAMES;
  window.EventSource = class {
    constructor() {
      for (const frame of frames) {
        const data = JSON.stringify(frame);
        setTimeout(() => this.onmessage({ data }), frame.now - frames[0].now);
      }
    }
    close() {}
  };
"""

LATEST = """() => {
  const { node, nodes } = recorded.at(-1);
  return [nodes.find((one) => one.role === "leader").name, node];
}"""

TRACEBACK = """Traceback (most recent call last):
  File "/srv/shop/mail.py", line 41, in send_mail
    smtp.send_message(message)
smtplib.SMTPDataError: (552, b'Mailbox full')"""

Frames = list[dict[str, Any]]


def main() -> None:
    """Write the screenshots and the animation."""
    PICTURES.mkdir(exist_ok=True)
    with started(3) as cluster, under_load(cluster) as address, chromium() as browser:
        film(browser, address, take_stills(browser, address))
    with chromium() as browser:
        take_region_map(browser)
        take_jobs(browser)


@contextmanager
def started(nodes: int) -> Iterator[Deployment]:
    with (
        tempfile.TemporaryDirectory() as directory,
        closing(Deployment(Path(directory))) as cluster,
    ):
        cluster.up(nodes)
        yield cluster


@contextmanager
def under_load(cluster: Deployment) -> Iterator[str]:
    """Put three nodes under a light load, and yield the URL of a follower's page."""
    stop = threading.Event()
    writer = threading.Thread(target=write, args=(cluster, stop))
    writer.start()
    try:
        cluster.wait_for_voters(3)
        follower = next(name for name, role in cluster.members().items() if role == "voter")
        yield cluster.page_url(int(follower.removeprefix("node")))
    finally:
        stop.set()
        writer.join()


def write(cluster: Deployment, stop: threading.Event) -> None:
    """Write slowly enough for the page to show each log entry."""
    with cluster.clerk() as clerk:
        count = 0
        while not stop.wait(0.3):
            count += 1
            clerk.put(f"users/{count % 50}", json.dumps({"visits": count}))


def take_stills(browser: Browser, address: str) -> Frames:
    """Kill and restart the leader, take screenshots, and return the frames around the kill."""
    page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, device_scale_factor=2)
    page.add_init_script(RECORD)
    page.goto(address)
    page.get_by_role("button", name="30 s", exact=True).click()
    page.wait_for_timeout(BEFORE_MS)
    leader, serving_node = page.evaluate(LATEST)
    assert leader != serving_node, "the leader changed after the page was opened; try again"
    page.get_by_role("button", name=f"Kill {leader}").click()
    page.wait_for_timeout(AFTER_MS)
    page.get_by_role("button", name=f"Start {leader}").click()
    expect(page.locator("#status")).to_contain_text("Healthy.", timeout=30_000)
    page.wait_for_timeout(REST_MS)
    for theme in ("light", "dark"):
        page.emulate_media(color_scheme=theme)
        page.screenshot(path=PICTURES / f"cluster-{theme}.png")
    recorded: Frames = page.evaluate("recorded.filter((frame) => frame.nodes)")
    killed_at = next(frame["now"] for frame in recorded if is_killed(frame, leader))
    start, end = (killed_at + ms for ms in FILMED_MS)
    return [frame for frame in recorded if start < frame["now"] < end]


def take_region_map(browser: Browser) -> None:
    """Take a screenshot of a sharded space on five nodes, while one of them is paused."""
    with started(5) as cluster:
        page = browser.new_page(viewport={"width": WIDTH, "height": 710}, device_scale_factor=2)
        page.goto(f"{cluster.page_url(1)}#regions")
        with cluster.clerk() as clerk:
            clerk.create_space("orders", sharded=True, shard_separator="/")
            carts = (op.put(f"user{number:04}/cart", bytes(900)) for number in range(10_000))
            clerk.space("orders").batch(carts)
            for number in (5000, 2500, 7500, 1000, 3500, 6000, 9000):
                clerk.admin.split_region("orders", f"user{number:04}/")
        page.wait_for_timeout(BEFORE_MS)
        cluster.run("fault", "pause", "node5")
        page.wait_for_timeout(AFTER_MS)
        page.screenshot(path=PICTURES / "regions.png")
        cluster.run("fault", "resume", "node5")


def take_jobs(browser: Browser) -> None:
    """Take a screenshot of a shop's queues and schedules, some of which need attention."""
    with started(1) as cluster:
        page = browser.new_page(viewport={"width": WIDTH, "height": 860}, device_scale_factor=2)
        with (
            patch("socket.gethostname", return_value="shop-1"),
            cluster.clerk() as clerk,
            running_shop(clerk),
        ):
            page.goto(f"{cluster.page_url(1)}#jobs")
            page.get_by_role("button", name="mails", exact=True).dispatch_event("click")
            page.wait_for_timeout(3 * BEFORE_MS)
            page.screenshot(path=PICTURES / "jobs.png")


@contextmanager
def running_shop(clerk: Clerk) -> Iterator[None]:
    """Run the workers and the scheduled jobs of the screenshot."""
    mails = Queue(clerk, "mails", max_attempts=3, backoff=0)
    mails.put("to eve@example.org", id="receipt-1042")
    mails.put("to eve@example.org", id="receipt-1077")
    mails.put_many(["reminder"] * 48, delay=3_600)
    thumbnails = Queue(clerk, "thumbnails")
    thumbnails.put_many(["photo"] * 1_500)
    Queue(clerk, "exports").put_many(["orders.csv"] * 3)

    def send_mail(job: Job[bytes]) -> None:
        if job.id.startswith("receipt"):
            job.fail(TRACEBACK)
        else:
            pause(random.uniform(0.5, 2))

    scheduler = Scheduler(clerk)
    digests = [f"to customer {number}" for number in range(30)]
    rates = [1.08] * 8  # the job fails when they run out
    scheduler.every(10, name="send_digests")(lambda: mails.put_many(digests))
    scheduler.every(3, name="fetch_rates")(lambda: rates.pop())
    scheduler.every(2, name="expire_carts")(lambda: pause(1))
    scheduler.cron("0 3 * * *", name="nightly_report")(lambda: None)
    with (
        scheduler,
        mails.work(send_mail, concurrency=3, background=True),
        thumbnails.work(lambda _: pause(0.15), concurrency=4, background=True),
    ):
        yield


def is_killed(frame: dict[str, Any], name: str) -> bool:
    """Return whether a frame shows the node as killed."""
    return any(node["name"] == name and node["state"] == "killed" for node in frame["nodes"])


def film(browser: Browser, address: str, frames: Frames) -> None:
    """Record the failover as an animated WebP."""
    page = browser.new_page(viewport={"width": WIDTH, "height": FILM_HEIGHT})
    page.add_init_script(PLAY.replace("FRAMES", json.dumps(frames)))
    page.clock.install(time=frames[0]["now"] / 1000 - 60)
    page.clock.pause_at(frames[0]["now"] / 1000)
    page.goto(address)
    first, *others = screenshots(page, frames[-1]["now"] - frames[0]["now"])
    path = PICTURES / "failover.webp"
    first.save(path, save_all=True, append_images=others, duration=STEP_MS, loop=0, quality=60)


def screenshots(page: Page, until_ms: float) -> Iterator[Image.Image]:
    """Advance the page's clock in steps, and yield a screenshot of each."""
    directory = Path(tempfile.mkdtemp())
    for now in range(0, int(until_ms), STEP_MS):
        page.clock.run_for(STEP_MS)
        if now > 1000:
            path = directory / f"{now}.png"
            page.screenshot(path=path)
            yield Image.open(path).convert("RGB").resize(FILM_SIZE)


if __name__ == "__main__":
    main()
