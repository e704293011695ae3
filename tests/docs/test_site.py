"""The documentation site, opened from disk in a browser without a network."""

import re
import subprocess
import sys

import pytest

pytest.importorskip("playwright")

from playwright.sync_api import expect

from tests import ROOT
from tests.gateways.browser import chromium, needs_chromium

pytestmark = pytest.mark.exhaustive

OPEN_SHADOW_ROOTS = """
const attach = Element.prototype.attachShadow;
Element.prototype.attachShadow = function () { return attach.call(this, { mode: "open" }); };
"""
"""The theme draws diagrams in closed shadow roots, which a test could not inspect."""


@needs_chromium
def test_the_site_shows_diagrams_and_default_values_offline(tmp_path):
    build = ["mkdocs", "build", "--quiet", "-f", ROOT / "mkdocs.yml", "--site-dir", tmp_path]
    subprocess.run([sys.executable, "-m", *map(str, build)], check=True)
    diagrams = (ROOT / "docs/internals/architecture.md").read_text().count("```mermaid")
    requests, signatures = [], []
    with chromium() as browser:
        page = browser.new_page(offline=True)
        page.add_init_script(OPEN_SHADOW_ROOTS)
        page.on("request", lambda request: requests.append(request.url))
        page.goto((tmp_path / "internals/architecture.html").as_uri())
        expect(page.locator(".mermaid svg", has_text="Raft")).to_have_count(
            diagrams, timeout=60_000
        )
        for file in tmp_path.glob("reference/api/*.html"):
            page.goto(file.as_uri())
            signatures += page.locator(".doc-signature").all_inner_texts()

    assert [url for url in requests if not url.startswith("file:")] == []
    assert set(re.findall(r"= ([A-Z_]{2,})\b", "\n".join(signatures))) == {"UNSET"}
