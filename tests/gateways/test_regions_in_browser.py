"""The page, the metrics and the probes of a real cluster with a sharded space."""

import re
from contextlib import closing, contextmanager
from urllib.request import urlopen

import pytest

pytest.importorskip("playwright")

from playwright.sync_api import expect

from kvorum import op
from kvorum.kv.clerk.op.admin import set_zone
from kvorum.kv.commands.regions import MovePeer
from tests.gateways.browser import BrowserCluster, chromium, needs_chromium
from tests.gateways.prometheus import REGION_NAMES
from tests.gateways.web.page import Page
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, needs_chromium]

NODES = (1, 2, 3, 4)
HOSTILE = "m<img src=x>/"
TIMEOUT_S = 60
RECORD_TEXTS = """
window.texts = new Set();
new MutationObserver(() => texts.add(document.documentElement.textContent))
  .observe(document, { subtree: true, childList: true, characterData: true });
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Four nodes and two regions. Balancing is off, so that only the tests move replicas."""
    directory = tmp_path_factory.mktemp("regions")
    with chromium() as browser, closing(BrowserCluster(directory, browser)) as cluster:
        cluster.up(4, regions={"balance": False})
        with cluster.clerk() as clerk:
            clerk.create_space("orders", sharded=True, shard_separator="/", timeout=TIMEOUT_S)
            orders = clerk.space("orders")
            orders.put("ada/plan", "solo", timeout=TIMEOUT_S)
            (region,) = clerk.admin.regions()
            if 1 not in nodes_of(region):  # it serves the page, so it cannot be the spare node
                clerk.admin.move_region(region.id, nodes_of(region)[0], 1)
            clerk.admin.split_region("orders", HOSTILE)
            orders.batch([op.put("ada/plan", "team"), *[op.put("zoe/plan", "solo")] * 20])
        yield cluster


@pytest.fixture
def clerk(cluster):
    with cluster.clerk() as clerk:
        until(lambda: all(region.is_settled for region in clerk.admin.regions()))
        yield clerk


@pytest.fixture
def page(cluster):
    """The region map of node1. The test fails if a script does."""
    page = cluster.open()
    errors: list[object] = []
    page.on("pageerror", lambda error: errors.append(error.message))
    page.locator("#to-regions").click()
    yield page
    page.close()
    assert errors == []


@contextmanager
def paused(cluster, *nodes: int):
    for node in nodes:
        cluster.run("fault", "pause", f"node{node}")
    try:
        yield
    finally:
        for node in nodes:
            cluster.run("fault", "resume", f"node{node}")


def get(cluster, node, path):
    with urlopen(f"http://127.0.0.1:{cluster.base_port + 200 + node}{path}", timeout=30) as reply:
        return reply.read().decode()


def region_row(page, region):
    return page.locator(f'tr[data-region="{region}"]')


def nodes_of(region):
    return [peer.node for peer in region.peers]


@pytest.mark.usefixtures("clerk")
def test_a_reloaded_page_shows_nothing_from_before_the_nodes_have_responded(page):
    expect(page.locator("#status")).to_contain_text("Healthy.")
    page.add_init_script(RECORD_TEXTS)
    url = page.url
    page.goto("about:blank")  # the node stops polling
    page.goto(url)
    expect(page.locator("td .mark.leader").first).to_be_visible()
    expect(page.locator("#figures")).to_contain_text(re.compile(r"\d keys"))

    shown = page.evaluate("[...texts].join()")
    assert not re.findall("No quorum|is starting|no sharded space|No keys yet|electing", shown)


def test_a_region_can_be_selected_and_left(clerk, page):
    region = clerk.admin.regions()[1]
    row = region_row(page, region.id)
    expect(row.locator(".range")).to_have_text(f"{HOSTILE} \N{EN DASH} end")
    expect(row.locator(".mark.leader")).to_have_count(1)
    expect(row.locator(".mark.follower")).to_have_count(2)

    row.click()

    expect(page.locator("#selected")).to_have_text(f"Region {region.id} of orders")
    expect(page.locator(".row .name")).to_have_text([f"node{n}" for n in sorted(nodes_of(region))])
    expect(page.locator("#status")).to_contain_text("3 of 3 nodes are up")
    clerk.admin.transfer_region(region.id, successor := min({*nodes_of(region)} - {region.leader}))
    expect(page.locator(".events")).to_contain_text(f"node{successor} elected")
    # The election from before the region was selected must not be listed as a new one.
    first_term = max(peer.term for peer in region.peers)
    expect(page.locator(".events")).not_to_contain_text(re.compile(rf"in term {first_term}(?!\d)"))
    page.keyboard.press("s")
    expect(page.locator("#status")).to_contain_text("Slow motion.")
    page.get_by_role("link", name="Back to the system region").click()
    expect(page.locator(".row")).to_have_count(len(NODES))


def test_keys_can_be_browsed_and_watched_across_regions(clerk, page):
    page.keyboard.press("k")
    until(lambda: watched_ranges(page) == 1, what="the page is watching the default space")
    page.get_by_label("Space").select_option("orders")
    expect(page.locator(".keys li")).to_have_text([re.compile("ada/plan"), re.compile("zoe/plan")])
    page.locator(".keys button").first.click()
    expect(page.locator(".key pre .removed")).to_contain_text("solo")  # from before the split

    def shows_a_write():  # whose revision is lower than that of the other region
        clerk.space("orders").put("ada/plan", "changed")
        return "changed" in page.locator(".keys li").first.inner_text()

    until(lambda: watched_ranges(page) == 2, what="the page is watching only the two regions")
    until(shows_a_write)


def watched_ranges(page):
    script = "import('./api.js').then((api) => api.getJson('watches'))"
    return len(page.evaluate(script)["items"])


@pytest.mark.exhaustive
def test_the_legend_has_the_colour_of_every_leader(page):
    colours = "(all) => all.map((each) => getComputedStyle(each).backgroundColor)"
    leaders = page.locator(".overview .leader")
    expect(leaders.first).to_be_visible()
    explained = page.locator(".marks .swatch").evaluate_all(colours)
    assert set(leaders.evaluate_all(colours)) <= set(explained)


@pytest.mark.exhaustive
def test_a_split_and_a_move_can_be_watched(cluster, clerk, page):
    """A paused node keeps the move from finishing at once."""
    region = clerk.admin.regions()[1]
    (spare,) = {*NODES} - {*nodes_of(region)}
    source = max(nodes_of(region))
    row = region_row(page, region.id)
    with paused(cluster, spare):
        clerk.call(op.Request(MovePeer(region.id, 0, source, spare), TIMEOUT_S))
        expect(row.locator(".mark.leaving")).to_have_count(1)
    expect(page.locator("#regions .events")).to_contain_text(f"removed its replica on node{source}")

    clerk.admin.split_region("orders", "t/")

    expect(page.locator("#regions .events")).to_contain_text(f"Region {region.id} split into")
    expect(page.locator("tbody tr")).to_have_count(3)
    page.set_viewport_size({"width": 360, "height": 800})
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    logs = "".join(log.read_text() for log in cluster.directory.glob("data/node*.log"))
    assert f"region change region={region.id} change=seal it because=no transaction" in logs


@pytest.mark.exhaustive
def test_regions_with_problems_are_counted_and_shown_without_a_quorum(cluster, clerk, page):
    regions = clerk.admin.regions()
    first, second = [node for node in nodes_of(regions[0]) if node != 1][:2]
    short = sum(first in nodes_of(region) for region in regions)

    with paused(cluster, first):
        line = f"ok\nregions: {len(regions)}, without a leader: 0, short of replicas: {short}\n"
        up = [node for node in NODES if node != first]
        until(lambda: all(get(cluster, node, "/livez") == line for node in up), what=line)
        exported = "".join(get(cluster, node, "/metrics") for node in up)
        assert {*re.findall(r"^kvorum_\w+", exported, re.MULTILINE)} >= REGION_NAMES
        expect(page.locator("#figures")).to_contain_text(f"{short} short of replicas")
        with paused(cluster, second):
            page.reload()
            expect(page.locator("#status")).to_contain_text("No quorum.")
            expect(region_row(page, regions[0].id)).to_contain_text("no leader")
            expect(region_row(page, regions[0].id).locator(".mark.down")).to_have_count(2)


@pytest.mark.exhaustive
def test_the_map_shows_the_zones_and_one_that_is_down(cluster, clerk, page):
    zones = ["eu-1a", "eu-1a", "eu-1b", "eu-1c"]
    clerk.batch(map(set_zone, NODES, zones))
    expect(page.locator(".lanes").first.locator(".zone")).to_have_text(zones)

    with paused(cluster, 4):
        expect(page.locator(".outage")).to_have_text("Zone eu-1c is down.")
    expect(page.locator(".outage")).to_be_empty()


# This test must stay last, because it leaves authentication enabled.
def test_bounds_are_hidden_as_soon_as_authentication_is_enabled(cluster, clerk, page):
    """That holds even though another viewer has just been sent them."""
    expect(page.locator("tbody")).to_contain_text(HOSTILE)
    api = Page(cluster.base_port + 201)
    clerk.admin.enable_auth()
    until(lambda: is_denied(api), what="node1 requires a login")

    shown = next(frame["regions"] for frame in api.frames() if "regions" in frame)

    assert shown["restricted"]
    assert {each["space"] + each["start"] + each["end"] for each in shown["items"]} == {""}
    expect(page.locator("#regions")).to_contain_text("key ranges are hidden")
    expect(page.locator("#regions")).not_to_contain_text(HOSTILE)


def is_denied(api):
    try:
        api.request("GET", "/api/spaces")
    except AssertionError as error:
        return "authentication" in str(error)
    return False
