"""The documentation site, opened from disk in a browser without a network."""

import re
import subprocess
import sys

import pytest

pytest.importorskip("playwright")

from playwright.sync_api import expect

from tests import ROOT
from tests.gateways.browser import chromium, needs_chromium

pytestmark = [pytest.mark.exhaustive, needs_chromium]

OPEN_SHADOW_ROOTS = """
const attach = Element.prototype.attachShadow;
Element.prototype.attachShadow = function () { return attach.call(this, { mode: "open" }); };
"""
"""The theme draws diagrams in closed shadow roots, which a test could not inspect."""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    directory = tmp_path_factory.mktemp("site")
    build = ["mkdocs", "build", "--quiet", "-f", ROOT / "mkdocs.yml", "--site-dir", directory]
    subprocess.run([sys.executable, "-m", *map(str, build)], check=True)
    return directory


def test_the_site_shows_diagrams_and_default_values_offline(site):
    diagrams = (ROOT / "docs/internals/architecture.md").read_text().count("```mermaid")
    requests, signatures = [], []
    with chromium() as browser:
        page = browser.new_page(offline=True)
        page.add_init_script(OPEN_SHADOW_ROOTS)
        page.on("request", lambda request: requests.append(request.url))
        page.goto((site / "internals/architecture.html").as_uri())
        expect(page.locator(".mermaid svg", has_text="Raft")).to_have_count(
            diagrams, timeout=60_000
        )
        for file in site.glob("reference/api/*.html"):
            page.goto(file.as_uri())
            signatures += page.locator(".doc-signature").all_inner_texts()

    assert [url for url in requests if not url.startswith("file:")] == []
    assert set(re.findall(r"= ([A-Z_]{2,})\b", "\n".join(signatures))) == {"UNSET"}


def test_arrowheads_have_the_colour_of_their_lines_in_dark_mode(site):
    with chromium() as browser:
        page = browser.new_page(color_scheme="dark")
        page.add_init_script(OPEN_SHADOW_ROOTS)
        page.goto((site / "internals/transactions.html").as_uri())
        line = page.locator("div.mermaid .messageLine0").first
        colour = line.evaluate("(line) => getComputedStyle(line).stroke")
        expect(page.locator("div.mermaid [id$=arrowhead] path")).to_have_css("fill", colour)


def test_the_copy_button_omits_prompts_and_output(site):
    with chromium() as browser:
        page = browser.new_page(permissions=["clipboard-read"])

        def copy(path, text):
            page.goto((site / path).as_uri())
            page.locator(".highlight", has_text=text).first.get_by_title("Copy").click()
            return page.evaluate("navigator.clipboard.readText()")

        commands = copy("tutorials/elect-a-leader.html", "node1 was killed")
        assert commands == "kvorum fault crash node1\nclerk get greeting"
        here_document = copy("guides/applications/shell.html", "<<END")
        assert here_document.startswith('clerk txn <<END\nvalue("users/7") = "Ann"\n\nput')
        assert here_document.endswith("\nEND")
        statements = copy("reference/api/async-clerk.html", ">>> async with")
        assert statements.startswith("async with") and "\n    await db.put(" in statements
