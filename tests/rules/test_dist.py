"""`make dist` builds what a tag publishes, and refuses what must not be published."""

import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
import yaml
from packaging.version import Version

from tests import ROOT
from tests.cluster.kubernetes.chart import needs_helm
from tests.rules.repositories import commit_all, git, needs_git

pytest.importorskip("hatchling")

from tools import dist

pytestmark = [pytest.mark.slow, needs_git]

CHANGELOG = """# Changelog

## 1.0.10 (unreleased)

## [1.0.1] - 2027-02-01

### Fixed

- A bug.

## 1.0.0-rc2

The second candidate.

## 1.0.0

The first release.
"""


@pytest.fixture(autouse=True)
def outside_a_workflow(monkeypatch):
    for name in list(os.environ):
        if name.startswith("GITHUB_"):
            monkeypatch.delenv(name)


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    (tmp_path / "file").write_text("committed")
    commit_all(tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("tags", "expected"),
    [
        ([], None),
        (["deploy-eu1"], None),
        (["v0.1.0-rc1"], "v0.1.0-rc1"),
        (["v0.1.0-rc1", "v0.1.0", "v0.1"], "v0.1.0"),
    ],
)
def test_the_highest_tag_of_the_commit_is_released(repository, tags, expected):
    for tag in tags:
        git(repository, "tag", tag)

    assert dist.find_tag(repository) == expected


def test_a_workflow_releases_its_own_tag(repository, monkeypatch):
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v0.1.0-rc1")
    git(repository, "tag", "v0.1.0")
    with pytest.raises(dist.ReleaseError, match="does not have the tag"):
        dist.find_tag(repository)

    git(repository, "tag", "v0.1.0-rc1")
    assert dist.find_tag(repository) == "v0.1.0-rc1"


@pytest.mark.parametrize("tag", ["v0.1", "v0.1.0rc1", "v0.1.0-beta1", "v0.01.0", "v0.1.0+eu"])
def test_a_malformed_tag_is_refused(repository, tag):
    git(repository, "tag", tag)

    with pytest.raises(dist.ReleaseError, match="malformed"):
        dist.find_tag(repository)


@pytest.mark.parametrize("name", ["file", "untracked.key"])
def test_files_that_differ_from_the_tag_are_refused(repository, name):
    (repository / name).write_text("changed")
    assert dist.find_tag(repository) is None

    git(repository, "tag", "v0.1.0")
    with pytest.raises(dist.ReleaseError, match=name):
        dist.find_tag(repository)


@pytest.mark.parametrize(
    ("version", "notes"),
    [
        ("1.0.1", "### Fixed\n\n- A bug.\n"),
        ("1.0.0", "The first release.\n"),
        ("1.0.0rc1", "The first release.\n"),
        ("1.0.0rc2", "The second candidate.\n"),
    ],
)
def test_the_notes_are_the_section_of_the_version(version, notes):
    assert dist.release_notes(CHANGELOG, Version(version)) == notes


@pytest.mark.parametrize("version", ["1.0.2", "1.0.2rc1", "1.0.10"])
def test_a_missing_or_empty_section_is_refused(version):
    with pytest.raises(dist.ReleaseError, match="lists no changes"):
        dist.release_notes(CHANGELOG, Version(version))


@pytest.mark.parametrize(
    ("version", "image_tag", "prerelease", "latest"),
    [
        ("0.10.0", "0.10.0", "false", "true"),
        ("0.9.1", "0.9.1", "false", "false"),
        ("1.0.0rc1", "1.0.0-rc1", "true", "false"),
        ("1.0.0rc2.dev3+g1a2b", "1.0.0-rc2.dev3_g1a2b", "true", "false"),
        ("0.1.dev0", "0.1.0-dev0", "true", "false"),
    ],
)
def test_only_the_highest_final_release_is_the_latest(
    monkeypatch, version, image_tag, prerelease, latest
):
    monkeypatch.setenv("GITHUB_REPOSITORY", "Some-Owner/Kvorum")

    outputs = dist.workflow_outputs(Version(version), ["v0.9.1", "v0.10.0", "v1.0.0-rc1", "v2"])

    assert outputs["image"] == f"ghcr.io/some-owner/kvorum:{image_tag}"
    assert outputs["prerelease"] == prerelease
    assert outputs["latest"] == latest


@pytest.mark.exhaustive
@needs_helm
def test_make_dist_builds_a_release_candidate_in_a_shallow_clone(tmp_path, monkeypatch):
    """It installs the wheel's dependencies from the package index."""
    ignored = shutil.ignore_patterns(".git", ".venv*", ".*_cache", "__pycache__", "build", "data")
    origin = Path(shutil.copytree(ROOT, tmp_path / "origin", ignore=ignored))
    (origin / "CHANGELOG.md").write_text("# Changelog\n\n## 7.8.9\n\nSee [this](README.md).\n")
    commit_all(origin)
    git(origin, "tag", "v7.8.9-rc1")
    git(tmp_path, "clone", "--depth=1", origin.as_uri(), "clone")
    clone = tmp_path / "clone"
    monkeypatch.setenv("GITHUB_SERVER_URL", "https://example.com")
    monkeypatch.setenv("GITHUB_REPOSITORY", "Owner/Kvorum")
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v7.8.9-rc1")

    use_our_tools = "--old-file=env", f"BIN={Path(sys.executable).parent}"
    subprocess.run(["make", "dist", *use_our_tools], cwd=clone, check=True)

    packages = {file.name for file in (clone / "dist").iterdir()}
    assert packages == {"kvorum-7.8.9rc1.tar.gz", "kvorum-7.8.9rc1-py3-none-any.whl"}
    with tarfile.open(clone / "build/release/kvorum-7.8.9-rc1.tgz") as chart:
        values = chart.extractfile("kvorum/values.yaml")
        assert values is not None
        assert yaml.safe_load(values)["image"] == "ghcr.io/owner/kvorum:7.8.9-rc1"
    notes = (clone / "build/release/notes.md").read_text()
    changes, installation = notes.split("\n### Install\n")
    assert changes == "See [this](https://example.com/Owner/Kvorum/blob/v7.8.9-rc1/README.md).\n"
    assert "\npip install kvorum==7.8.9rc1\n" in installation
    first_page = (clone / "build/site/index.html").read_text()
    assert "kvorum[etcd]==7.8.9rc1" in first_page
    assert 'href="https://example.com/Owner/Kvorum"' in first_page

    workflow = (ROOT / ".github/workflows/release.yml").read_text()
    outputs = (clone / "build/release/outputs.txt").read_text()
    used = set(re.findall(r"steps\.dist\.outputs\.([\w-]+)", workflow))
    assert used == {line.partition("=")[0] for line in outputs.splitlines()}
