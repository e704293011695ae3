"""Launches Chromium for the page's tests and screenshots."""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, sync_playwright

NAMES = ("chromium", "chromium-browser", "google-chrome")
CHROMIUM = os.environ.get("CHROMIUM") or next(filter(None, map(shutil.which, NAMES)), None)
"""The path of the Chromium executable, or None if it is not installed."""

OFFLINE_FLAGS = ("--disable-quic", "--disable-background-networking", "--disable-component-update")
"""Flags that stop Chromium from contacting external services."""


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
