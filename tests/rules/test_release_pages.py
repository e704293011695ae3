"""What is built for a release describes that release, and a checkout's pages stay as they are."""

import os
import re

import pytest

from tests import ROOT
from tests.rules.repositories import commit_all, needs_git
from tools import release_pages
from tools.release_pages import missing_passages, published, site_url

USER_PAGES = [
    str(file.relative_to(ROOT))
    for pattern in ("README.md", "docs/index.md", "docs/guides/**/*.md", "docs/tutorials/*.md")
    for file in ROOT.glob(pattern)
]

NEEDS_A_CHECKOUT = re.compile(r"pip (install|wheel) [^\n`]*['\" ]\.[\s\[/`]|helm .* deploy/chart")


@pytest.fixture(autouse=True)
def workflow(monkeypatch):
    for name in list(os.environ):
        if name.startswith("GITHUB_") or name == "SITE_URL":
            monkeypatch.delenv(name)
    monkeypatch.setenv("GITHUB_REPOSITORY", "Owner/Kvorum")


def published_pages() -> str:
    return "\n".join(published(page, (ROOT / page).read_text()) for page in USER_PAGES)


def test_every_passage_is_still_in_its_page():
    assert missing_passages() == []


def test_a_reworded_passage_is_reported_but_fails_no_installation(tmp_path, monkeypatch):
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v1.2.3")
    monkeypatch.setattr(release_pages, "ROOT", tmp_path)
    (tmp_path / "README.md").write_text("Reworded.")

    assert published("README.md", "Reworded.") == "Reworded."
    assert missing_passages()[0].startswith("README.md no longer has")


@pytest.mark.parametrize("reference", ["", "refs/heads/v1.2.3", "refs/tags/deploy-eu1"])
def test_only_a_version_tag_changes_the_pages(monkeypatch, reference):
    monkeypatch.setenv("GITHUB_REF", reference)

    assert published_pages() == "\n".join((ROOT / page).read_text() for page in USER_PAGES)
    assert NEEDS_A_CHECKOUT.search(published_pages())


def test_a_release_installs_without_a_checkout(monkeypatch):
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v1.2.3")

    pages = published_pages()

    assert not NEEDS_A_CHECKOUT.search(pages)
    assert "\npip install kvorum\n" in pages
    assert "\nIMAGE=ghcr.io/owner/kvorum:1.2.3\n" in pages
    assert "helm install kvorum oci://ghcr.io/owner/kvorum/charts/kvorum --version 1.2.3 " in pages
    assert "](https://owner.github.io/Kvorum/)" in pages


def test_a_candidate_pins_its_version_and_has_no_site(monkeypatch):
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v1.2.3-rc1")

    pages = published_pages()

    assert set(re.findall(r"pip install \W*kvorum(?:\[[\w,]+\])?([=\w.]*)", pages)) == {
        "==1.2.3rc1"
    }
    assert "--version 1.2.3-rc1 " in pages
    assert "owner.github.io" not in pages


def test_no_address_is_invented_without_a_repository(monkeypatch):
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v1.2.3")
    monkeypatch.delenv("GITHUB_REPOSITORY")

    pages = published_pages()

    assert "\npip install kvorum\n" in pages
    assert "helm install kvorum deploy/chart" in pages
    assert "ghcr.io" not in pages


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({}, "https://owner.github.io/Kvorum/"),
        ({"SITE_URL": ""}, "https://owner.github.io/Kvorum/"),
        ({"SITE_URL": "https://example.com/docs"}, "https://example.com/docs/"),
        ({"GITHUB_REPOSITORY": "Owner/owner.github.io"}, "https://owner.github.io/"),
        ({"GITHUB_SERVER_URL": "https://example.com"}, None),
    ],
)
def test_the_site_is_on_pages_unless_a_variable_says_otherwise(monkeypatch, variables, expected):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    assert site_url() == expected


@needs_git
@pytest.mark.parametrize("tag", ["1.2.3", "1.2.3-rc1"])
def test_an_undated_release_gets_the_date_of_its_commit(tmp_path, monkeypatch, tag):
    monkeypatch.setenv("GITHUB_REF", f"refs/tags/v{tag}")
    monkeypatch.setenv("GIT_COMMITTER_DATE", "2031-02-03T12:00:00")
    monkeypatch.setattr(release_pages, "ROOT", tmp_path)
    (tmp_path / "file").touch()
    commit_all(tmp_path)

    changelog = published("CHANGELOG.md", "## 2.0.0 (unreleased)\n\n## 1.2.3 (unreleased)\n")

    assert changelog == f"## 2.0.0 (unreleased)\n\n## {tag} (2031-02-03)\n"
