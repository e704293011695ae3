"""Launches Chromium for the page's tests and screenshots, and opens a cluster's pages in it."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, expect, sync_playwright

from tests.cluster.harness.deployment import Deployment

NAMES = ("chromium", "chromium-browser", "google-chrome")
CHROMIUM = os.environ.get("CHROMIUM") or next(filter(None, map(shutil.which, NAMES)), None)
"""The path of the Chromium executable, or None if it is not installed."""

needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="Chromium is not installed")

OFFLINE_FLAGS = ("--disable-quic", "--disable-background-networking", "--disable-component-update")
"""Flags that stop Chromium from contacting external services."""

expect.set_options(timeout=20_000)


@contextmanager
def chromium() -> Iterator[Browser]:
    """Run a headless browser for the duration of the `with` block."""
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=[*OFFLINE_FLAGS, "--no-first-run", "--disable-sync"]
        )
        try:
            yield browser
        finally:
            browser.close()


class BrowserCluster(Deployment):
    """A supervised cluster and a browser that opens its pages."""

    def __init__(self, directory: Path, browser: Browser) -> None:
        super().__init__(directory)
        self.browser = browser
        self.errors: list[str] = []

    def open(self, node: str = "node1", **options: Any) -> Page:  # noqa: ANN401 - for new_page
        """Open a node's page and collect its console errors."""
        page = self.browser.new_page(**options)
        page.on("pageerror", lambda error: self.errors.append(str(error)))
        page.on("console", self._on_console)
        page.goto(self.page_url(int(node[4:])))
        return page

    def _on_console(self, message: ConsoleMessage) -> None:
        if message.type == "error":
            self.errors.append(message.text)
