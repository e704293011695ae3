"""Makes the pictures at the top of the README: python -m tests.gateways.pictures.

A real cluster runs, and its leader is killed by a click on the page. The moving picture shows the
frames that the page received then. They are played again by a clock that waits for each
screenshot, so it moves evenly on any machine.
"""

import json
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from PIL import Image
from playwright.sync_api import Browser, Page, expect

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from kvorum.client.status import leadership, poll_once
from tests import ROOT
from tests.cli.kvorum.sandbox import free_base_port
from tests.gateways.browser import chromium

PICTURES = ROOT / "docs/pictures"
WIDTH = 1240
HEIGHT = 900
FILM_HEIGHT = 515
FILM_SIZE = (992, 412)

BEFORE_MS, AFTER_MS, REST_MS = 12_000, 6_000, 3_000
"""How long to watch before the kill, until the node is started again, and then."""

FILMED_MS = (-3_500, 5_000)
"""Around the kill; the first second is not shown, as the page begins empty."""

STEP_MS = 100

REMEMBER = """
  window.heard = [];
  window.EventSource = class extends EventSource {
    constructor(address) {
      super(address);
      this.addEventListener("message", (event) => heard.push(JSON.parse(event.data)));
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
  const { node, nodes } = heard.at(-1);
  return [nodes.find((one) => one.role === "leader").name, node];
}"""

Frames = list[dict[str, Any]]


def main() -> None:
    """Write all pictures."""
    PICTURES.mkdir(exist_ok=True)
    with running_cluster() as address, chromium() as browser:
        film(browser, address, take_stills(browser, address))


@contextmanager
def running_cluster() -> Iterator[str]:
    """Three nodes with a client; gives the address of a follower's page."""
    data, base_port = tempfile.mkdtemp(), free_base_port()
    ports = {f"node{number}": base_port + number for number in (1, 2, 3)}
    launcher.main(["up", "--detach", "--nodes=3", f"--base-port={base_port}", f"--data={data}"])
    ended = threading.Event()
    writer = threading.Thread(target=write, args=(list(ports.values()), ended))
    writer.start()
    try:
        answers = poll_once({name: f"127.0.0.1:{port}" for name, port in ports.items()}, 5.0)
        leader = leadership(answer.status for answer in answers.values()).leader
        assert leader is not None
        follower = next(port for name, port in ports.items() if name != leader)
        yield f"http://127.0.0.1:{follower + 200}/"
    finally:
        ended.set()
        writer.join()
        launcher.main(["down", f"--data={data}"])


def write(ports: list[int], ended: threading.Event) -> None:
    """Some changes a second, so that each entry of the log can be seen."""
    with Clerk([f"127.0.0.1:{port}" for port in ports]) as clerk:
        count = 0
        while not ended.wait(0.3):
            count += 1
            clerk.put(f"users/{count % 50}", json.dumps({"visits": count}))


def take_stills(browser: Browser, address: str) -> Frames:
    """The whole page after a leader was killed and is back; returns the frames around the kill."""
    page = browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, device_scale_factor=2)
    page.add_init_script(REMEMBER)
    page.goto(address)
    page.get_by_role("button", name="30 s", exact=True).click()
    page.wait_for_timeout(BEFORE_MS)
    leader, watched = page.evaluate(LATEST)
    assert leader != watched, "another node leads since the page was opened: run this again"
    page.get_by_role("button", name=f"Kill {leader}").click()
    page.wait_for_timeout(AFTER_MS)
    page.get_by_role("button", name=f"Start {leader}").click()
    expect(page.locator("#sentence")).to_contain_text("All is well.", timeout=30_000)
    page.wait_for_timeout(REST_MS)
    for theme in ("light", "dark"):
        page.emulate_media(color_scheme=theme)
        page.screenshot(path=PICTURES / f"cluster-{theme}.png")
    heard: Frames = page.evaluate("heard.filter((frame) => frame.nodes)")
    killed_at = next(frame["now"] for frame in heard if is_killed(frame, leader))
    first, last = (killed_at + ms for ms in FILMED_MS)
    return [frame for frame in heard if first < frame["now"] < last]


def is_killed(frame: dict[str, Any], name: str) -> bool:
    """Whether a node is dead in a frame."""
    return any(node["name"] == name and node["state"] == "killed" for node in frame["nodes"])


def film(browser: Browser, address: str, frames: Frames) -> None:
    """The living picture while the leader dies and another one takes over."""
    page = browser.new_page(viewport={"width": WIDTH, "height": FILM_HEIGHT})
    page.add_init_script(PLAY.replace("FRAMES", json.dumps(frames)))
    page.clock.install(time=frames[0]["now"] / 1000 - 60)
    page.clock.pause_at(frames[0]["now"] / 1000)
    page.goto(address)
    first, *others = screenshots(page, frames[-1]["now"] - frames[0]["now"])
    path = PICTURES / "failover.webp"
    first.save(path, save_all=True, append_images=others, duration=STEP_MS, loop=0, quality=60)


def screenshots(page: Page, until_ms: float) -> Iterator[Image.Image]:
    """One for each step of the page's clock."""
    place = Path(tempfile.mkdtemp())
    for now in range(0, int(until_ms), STEP_MS):
        page.clock.run_for(STEP_MS)
        if now > 1000:
            path = place / f"{now}.png"
            page.screenshot(path=path)
            yield Image.open(path).convert("RGB").resize(FILM_SIZE)


if __name__ == "__main__":
    main()
