"""The page of a real cluster in a real browser."""

import json
import re
import time
from contextlib import closing

import pytest

pytest.importorskip("playwright")

from playwright.sync_api import expect

from kvorum import Clerk
from tests.gateways.browser import BrowserCluster, chromium, needs_chromium
from tests.support.waiting import DEADLINE_S, until

pytestmark = [pytest.mark.slow, needs_chromium]

HOSTILE = "users/<img src=x onerror=document.title='stolen'>"
PHONE = {"width": 390, "height": 844}
FIRST_FRAME = """import("./api.js").then(
  (api) => new Promise((resolve) => api.subscribe("live", {}, resolve))
)"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Three nodes with a few keys, shared because starting takes seconds."""
    directory = tmp_path_factory.mktemp("page")
    with chromium() as browser, closing(BrowserCluster(directory, browser)) as cluster:
        cluster.up()
        with cluster.clerk() as clerk:
            clerk.put("users/1", '{"name": "Ada", "plan": "solo"}')
            clerk.put("users/1", '{"name": "Ada", "plan": "team"}')
            clerk.put(HOSTILE, "<b>bold</b>")
        yield cluster


@pytest.fixture(autouse=True)
def no_script_errors(cluster):
    """Fail any test during which the page logged an error."""
    yield
    errors, cluster.errors = cluster.errors, []
    assert errors == []


def cli_status(cluster):
    return json.loads(cluster.run("status", "--json"))


def node_row(page, node):
    return page.locator(f'.row[data-node="{node}"]')


def test_the_table_of_top_clients_follows_the_load_and_escapes_names(cluster):
    page = cluster.open()
    page.get_by_role("button", name="Top clients").click()
    expect(page.locator("#side")).to_contain_text("% busy")

    with Clerk(cluster.endpoint(1), name="<b>greedy</b>", timeout=DEADLINE_S) as clerk:

        def is_first() -> bool:
            clerk.get_many(f"bulk/{number}" for number in range(200))
            rows = page.locator("#side tbody tr").all_inner_texts()
            return bool(rows) and "<b>greedy</b>[" in rows[0] and "bulk/" in rows[0]

        until(is_first)
    page.close()


def test_the_page_matches_kvorum_status(cluster):
    page = cluster.open()
    expect(page.locator("#status")).to_contain_text("Healthy.")
    status = cli_status(cluster)
    leader = status["leader"]
    expect(page.locator("#status")).to_contain_text(
        f"{leader} is the leader in term {status['term']}"
    )
    for node in status["nodes"]:
        row = node_row(page, node["name"])
        role = "leader, term" if node["name"] == leader else f"follower of {leader}"
        expect(row.locator(".role")).to_contain_text(role)
        expect(row).to_contain_text(f"commit index {node['commit']}")
    assert "region" not in page.locator("body").inner_text().lower()
    page.close()


def test_the_leader_can_be_killed_and_restarted(cluster):
    """The page shows the failure within a second."""
    leader = cli_status(cluster)["leader"]
    page = cluster.open("node1" if leader != "node1" else "node2")
    expect(page.locator("#status")).to_contain_text("Healthy.")
    row = node_row(page, leader)
    row.get_by_role("button", name=f"Kill {leader}").click()
    expect(page.locator("#status")).to_contain_text(f"{leader} is down.", timeout=1000)
    expect(page.locator("#status")).to_contain_text(
        re.compile(r"Writes are available; node\d is the leader")
    )
    expect(page.locator(".events")).to_contain_text(f"{leader} was killed")
    row.get_by_role("button", name=f"Start {leader}").click()
    expect(page.locator("#status")).to_contain_text("Healthy.")
    page.close()


@pytest.mark.exhaustive
def test_pausing_the_leader_on_its_own_page_replays_the_election_on_another(cluster):
    leader = cli_status(cluster)["leader"]
    page = cluster.open(leader)
    expect(page.locator("#status")).to_contain_text("Healthy.")

    node_row(page, leader).get_by_role("button", name=f"Pause {leader}").click()

    page.locator(".step-name", has_text="Leader fails").click()
    expect(page.locator("#status")).to_contain_text(f"Slow motion. {leader} was paused.")
    cluster.run("fault", "resume", leader)
    page.keyboard.press("Escape")
    expect(page.locator("#status")).to_contain_text("Healthy.")
    page.close()


@pytest.mark.exhaustive
def test_an_election_can_be_replayed_with_the_keyboard(cluster):
    page = cluster.open()
    expect(page.locator(".events .link").first).to_be_visible()
    page.keyboard.press("s")
    expect(page.locator("#status")).to_contain_text("Slow motion.")
    names = page.locator(".steps b")
    expect(names.filter(has_text="RequestVote").first).to_be_visible()
    page.keyboard.press("Space")
    number = page.locator(".steps .now .step-name span")  # two steps can have the same name
    for _ in range(names.count()):
        page.keyboard.press("ArrowLeft")
    expect(number).to_have_text("1")
    page.keyboard.press("ArrowRight")
    expect(number).to_have_text("2")
    page.keyboard.press("Escape")
    expect(page.locator("#status")).to_contain_text("Healthy.")
    page.close()


def test_html_in_keys_and_values_is_shown_as_text(cluster):
    """The test also checks that the page highlights changes to a value, and updates it live."""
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


def open_key(cluster, key):
    page = cluster.open()
    page.keyboard.press("/")
    page.locator(".keys").get_by_title(key, exact=True).click()
    return page


def test_a_long_value_says_what_it_leaves_out_until_all_is_shown(cluster):
    with cluster.clerk() as clerk:
        clerk.put("lines", "\n".join(map(str, range(6_000))))
    with open_key(cluster, "lines") as page:
        expect(page.locator(".key")).to_contain_text("only the first 5,000 of 6,000 lines")
        page.get_by_role("button", name="Show all").click()
        expect(page.locator(".key pre div").last).to_have_text("5999")
        expect(page.locator(".key")).not_to_contain_text("only the first")


def test_a_ttl_is_shown_for_the_revisions_that_have_one(cluster):
    with cluster.clerk() as clerk:
        clerk.put("session", "ann", ttl=3_600)
        with open_key(cluster, "session") as page:
            facts = page.locator(".key .facts")
            expect(facts).to_contain_text(re.compile(r"TTLat most 3,\d{3} s left"))
            clerk.persist("session")
            expect(facts).not_to_contain_text("TTL")
            page.locator(".cells button").first.click()
            expect(facts).to_contain_text("TTLset at this revision")


@pytest.mark.exhaustive
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_the_page_fits_a_phone_and_follows_its_colour_scheme(cluster, scheme):
    page = cluster.open(viewport=PHONE, color_scheme=scheme)
    expect(page.locator("#status")).to_contain_text("Healthy.")
    assert page.evaluate("document.documentElement.scrollWidth") == PHONE["width"]
    more = page.locator(".row .more").first
    assert more.bounding_box()["height"] >= 44
    more.click()
    expect(page.get_by_role("button", name="Kill node1")).to_be_visible()
    background = page.evaluate("getComputedStyle(document.documentElement).backgroundColor")
    assert background == {"light": "rgb(255, 255, 255)", "dark": "rgb(15, 18, 21)"}[scheme]
    page.close()


@pytest.mark.exhaustive
def test_a_page_reopened_during_an_outage_shows_what_happened_while_it_was_closed(
    cluster, tmp_path
):
    with closing(BrowserCluster(tmp_path, cluster.browser)) as other:
        other.up()
        with other.open() as page:
            expect(page.locator("#status")).to_contain_text("Healthy.")
        other.run("member", "replace", "node2", "node5")
        for name in "node3", "node5":
            other.run("fault", "crash", name)
        reopened_ms = time.time() * 1000

        with other.open() as page:
            expect(page.locator("#status")).to_contain_text("1 of 3 nodes is up")
            expect(page.locator(".events")).to_contain_text("node5 was killed")
            frame = page.evaluate(FIRST_FRAME)

    assert [node["name"] for node in frame["nodes"]] == ["node1", "node3", "node5"]
    times = {event["text"]: event["at"] for event in frame["events"]}
    assert times["node5 became a voter"] < times["node5 was killed"] < reopened_ms
    assert other.errors == []
