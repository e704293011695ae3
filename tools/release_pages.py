"""Rewrites the pages that a release publishes, so that they describe it instead of a checkout.

A build is a release if `GITHUB_REF` is a version tag. That and the repository's address are known
only in a workflow, from the variables of GitHub Actions. release_pages.toml lists the passages.

Every installation from source imports this module, so it needs only the standard library.
"""

import os
import re
import subprocess
import tomllib
from contextlib import suppress
from pathlib import Path, PurePosixPath
from typing import NamedTuple

ROOT = Path(__file__).parents[1]
PASSAGES = Path(__file__).with_suffix(".toml")

GITHUB = "https://github.com"

ROOT_PAGES = ("CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md")
SETTINGS_PAGE = "reference/settings.md"  # config.yaml as a page: the search indexes only pages

NUMBER = r"(0|[1-9][0-9]*)"
RELEASE_TAG = re.compile(rf"v{NUMBER}\.{NUMBER}\.{NUMBER}(-rc{NUMBER})?")


def repository_url() -> str | None:
    """Return the address of the repository, if it is known."""
    repository = os.environ.get("GITHUB_REPOSITORY")
    if not repository:
        return None
    return f"{os.environ.get('GITHUB_SERVER_URL', GITHUB)}/{repository}"


def registry_path() -> str | None:
    """Return the name of the published image, without a tag. The chart is below it."""
    repository = os.environ.get("GITHUB_REPOSITORY")
    return f"ghcr.io/{repository.lower()}" if repository else None  # a registry has no capitals


def site_url() -> str | None:
    """Return the site's address, with a final slash: `SITE_URL`, or that of GitHub Pages."""
    if override := os.environ.get("SITE_URL"):
        return override.rstrip("/") + "/"
    repository = repository_url()
    if repository is None or not repository.startswith(f"{GITHUB}/"):
        return None
    owner, name = repository.removeprefix(f"{GITHUB}/").split("/")
    host = f"{owner.lower()}.github.io"
    return f"https://{host}/" if name.lower() == host else f"https://{host}/{name}/"


def site_path(path: str) -> str:
    """Return the name that a file of the repository has among the site's sources."""
    if path == "config.yaml":
        return SETTINGS_PAGE
    if path.startswith("docs/") or path in ROOT_PAGES:
        return path.removeprefix("docs/")
    return f"source/{path}.txt"


class Release(NamedTuple):
    """A final release or a candidate."""

    tag: str  # without the `v`, as in 1.2.3-rc1; the image and the chart have this version

    @property
    def is_candidate(self) -> bool:
        return "-rc" in self.tag

    @property
    def site(self) -> str | None:
        """The address of the site that describes it. A candidate's site is not published."""
        return None if self.is_candidate else site_url()

    def page_url(self, path: str) -> str | None:
        """Return the address of a document's page, or None if the file has no published page."""
        source = PurePosixPath(site_path(path))
        if self.site is None or source.suffix != ".md":
            return None
        name = "index" if source.stem == "README" else source.stem  # as MkDocs names it
        return f"{self.site}{source.with_name(name)}.html"

    def fields(self) -> dict[str, str]:
        """Return the values that a passage can use, without those that are unknown."""
        version = self.tag.replace("-", "")
        fields = {
            "tag": self.tag,
            "version": version,
            "pin": f"=={version}" if self.is_candidate else "",  # pip would skip a candidate
        }
        if registry := registry_path():
            fields["image"] = f"{registry}:{self.tag}"
            fields["chart"] = f"oci://{registry}/charts/kvorum"
        if self.site:
            fields["site"] = self.site
        return fields


def current_release() -> Release | None:
    """Return the release that is being built, if any."""
    reference = os.environ.get("GITHUB_REF", "")
    tag = reference.removeprefix("refs/tags/")
    if tag == reference or not RELEASE_TAG.fullmatch(tag):
        return None
    return Release(tag.removeprefix("v"))


class Passage(NamedTuple):
    """One entry of release_pages.toml."""

    page: str
    checkout: str
    release: str

    @property
    def pattern(self) -> re.Pattern[str]:
        return re.compile(".*?".join(map(re.escape, self.checkout.split("…"))), re.DOTALL)


def published(page: str, text: str) -> str:
    """Return a page's text as this build publishes it. `page` is its path in the repository.

    A passage that is not found is skipped, because that must not fail an installation.
    """
    release = current_release()
    if release is None:
        return text
    if page == "CHANGELOG.md":
        return _dated(text, release)
    for passage in _passages():
        if passage.page == page:
            with suppress(KeyError):  # one of its fields is unknown
                replacement = passage.release.format_map(release.fields())
                text = replacement.join(passage.pattern.split(text))
    return text


def missing_passages() -> list[str]:
    """Describe each passage that its page no longer has."""
    problems = []
    for passage in _passages():
        file = ROOT / passage.page
        if not (file.exists() and passage.pattern.search(file.read_text(encoding="utf-8"))):
            problems.append(
                f"{passage.page} no longer has {passage.checkout!r}: update tools/{PASSAGES.name}"
            )
    return problems


def _passages() -> list[Passage]:
    table = tomllib.loads(PASSAGES.read_text(encoding="utf-8"))
    return [Passage(**entry) for entry in table["passage"]]


def _dated(changelog: str, release: Release) -> str:
    """Give the release's section the commit's date, if it still calls itself unreleased."""
    final_version, _, _ = release.tag.partition("-")
    heading = rf"^## \[?{re.escape(final_version)}(-rc\d+)?\]? \(unreleased\)$"
    command = ["git", "log", "-1", "--format=%cs"]
    try:
        date = subprocess.check_output(command, cwd=ROOT, text=True).strip()
    except (OSError, subprocess.CalledProcessError):  # a source archive has no commit
        return changelog
    return re.sub(heading, f"## {release.tag} ({date})", changelog, count=1, flags=re.MULTILINE)
