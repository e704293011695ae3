"""The page of a real cluster in a real browser: what it shows, and what its buttons do."""

import json
import re
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, expect

from kvorum import Clerk
from kvorum.cli.kvorum import main as launcher
from tests.cli.kvorum.sandbox import free_base_port
from tests.gateways.browser import CHROMIUM, chromium

pytestmark = pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium here")

WAIT_MS = 20_000
HOSTILE = "users/<img src=x onerror=document.title='stolen'>"
PHONE = {"width": 390, "height": 844}

expect.set_options(timeout=WAIT_MS)


class Watched:
    """A cluster that the launcher runs, and its page in a browser."""

    def __init__(self, data: Path, browser: Browser) -> None:
        self.data, self.base_port = data, free_base_port()
        self.browser = browser
        self.faults: list[str] = []

    def run(self, *arguments: str) -> None:
        """A verb of the command kvorum, for this cluster."""
        assert launcher.main([*arguments, "--data", str(self.data)]) == 0

    def clerk(self) -> Clerk:
        """A client of the cluster."""
        return Clerk([f"127.0.0.1:{self.base_port + number}" for number in (1, 2, 3)])

    def open(self, node: str = "node1", **options: Any) -> Page:  # noqa: ANN401 - of new_page
        """The page of a node; what its console calls an error fails the test."""
        page = self.browser.new_page(**options)
        page.on("pageerror", lambda error: self.faults.append(str(error)))
        page.on("console", self._on_console)
        page.goto(f"http://127.0.0.1:{self.base_port + 200 + int(node[4:])}/")
        return page

    def _on_console(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            self.faults.append(message.text)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes with some keys; one cluster for all tests here, as a start takes seconds."""
    with chromium() as browser:
        watched = Watched(tmp_path_factory.mktemp("page") / "data", browser)
        watched.run("up", "--detach", "--nodes", "3", "--base-port", str(watched.base_port))
        try:
            with watched.clerk() as clerk:
                clerk.put("users/1", '{"name": "Ada", "plan": "solo"}')
                clerk.put("users/1", '{"name": "Ada", "plan": "team"}')
                clerk.put(HOSTILE, "<b>bold</b>")
            yield watched
        finally:
            watched.run("down")


@pytest.fixture(autouse=True)
def quiet_console(cluster):
    """Whatever a test does, the page's scripts fail nowhere."""
    yield
    faults, cluster.faults = cluster.faults, []
    assert faults == []


def status_of(cluster, capsys):
    """What the command kvorum says."""
    capsys.readouterr()
    cluster.run("status", "--json")
    return json.loads(capsys.readouterr().out)


def row_of(page, node):
    """The row of a node."""
    return page.locator(f'.row[data-node="{node}"]')


def test_the_page_shows_what_status_says(cluster, capsys):
    """The leader, its term, and how far each log goes."""
    page = cluster.open()
    expect(page.locator("#sentence")).to_contain_text("All is well.")
    status = status_of(cluster, capsys)
    leader = status["leader"]
    expect(page.locator("#sentence")).to_contain_text(f"{leader} leads term {status['term']}")
    for node in status["nodes"]:
        row = row_of(page, node["name"])
        role = "leads" if node["name"] == leader else f"follows {leader}"
        expect(row.locator(".role")).to_contain_text(role)
        expect(row).to_contain_text(f"committed to {node['commit']}")
    page.close()


def test_a_killed_leader_is_seen_and_can_be_started_again(cluster, capsys):
    """A click kills it, the page says so within a second, another one leads; a click mends it."""
    leader = status_of(cluster, capsys)["leader"]
    page = cluster.open("node1" if leader != "node1" else "node2")
    expect(page.locator("#sentence")).to_contain_text("All is well.")
    row = row_of(page, leader)
    row.get_by_role("button", name=f"Kill {leader}").click()
    expect(page.locator("#sentence")).to_contain_text(f"{leader} is down.", timeout=1000)
    expect(page.locator("#sentence")).to_contain_text(re.compile(r"Writes go on: node\d leads"))
    expect(page.locator(".events")).to_contain_text(f"{leader} was killed")
    row.get_by_role("button", name=f"Start {leader}").click()
    expect(page.locator("#sentence")).to_contain_text("All is well.")
    page.close()


def test_an_election_can_be_watched_step_by_step_with_the_keyboard(cluster):
    """S, arrows and Esc; each step has its name in the paper."""
    page = cluster.open()
    expect(page.locator(".events .link").first).to_be_visible()
    page.keyboard.press("s")
    expect(page.locator("#sentence")).to_contain_text("Slow motion.")
    names = page.locator(".steps b")
    expect(names.filter(has_text="RequestVote").first).to_be_visible()
    page.keyboard.press("Space")
    before = page.locator(".steps .now b").inner_text()
    page.keyboard.press("ArrowRight")
    expect(page.locator(".steps .now b")).not_to_have_text(before)
    page.keyboard.press("Escape")
    expect(page.locator("#sentence")).to_contain_text("All is well.")
    page.close()


def test_a_hostile_key_is_a_name_like_any_other(cluster):
    """Keys and values are text on the page, never HTML; a change is seen as it happens."""
    page = cluster.open()
    page.keyboard.press("/")
    page.keyboard.type("users/")
    expect(page.locator(".prefix")).to_contain_text("2 keys")
    page.locator(".keys button", has_text="<img").click()
    expect(page.locator(".key h1")).to_have_text(HOSTILE)
    expect(page.locator(".key pre")).to_contain_text("<b>bold</b>")
    assert page.locator("#keys img, #keys b").count() == 0
    page.locator(".keys button", has_text="users/1").click()
    expect(page.locator(".key pre .new")).to_contain_text('"plan": "team"')
    with cluster.clerk() as clerk:
        clerk.put("users/1", "changed")
    expect(page.locator(".key pre")).to_contain_text("changed")
    page.close()


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_a_phone_has_all_of_it_in_its_width(cluster, scheme):
    """Nothing stands outside, buttons are large enough for a finger, colours follow the system."""
    page = cluster.open(viewport=PHONE, color_scheme=scheme)
    expect(page.locator("#sentence")).to_contain_text("All is well.")
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
    more = page.locator(".row .more").first
    assert more.bounding_box()["height"] >= 44
    more.click()
    expect(page.get_by_role("button", name="Kill node1")).to_be_visible()
    ground = page.evaluate("getComputedStyle(document.documentElement).backgroundColor")
    assert ground == {"light": "rgb(255, 255, 255)", "dark": "rgb(15, 18, 21)"}[scheme]
    page.close()
