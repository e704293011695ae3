"""The release workflow tests an upgrade from the tags that users may be running."""

import os
import subprocess
from pathlib import Path

import pytest
import yaml

from tests import ROOT
from tests.rules.repositories import commit_all, git, needs_git

pytestmark = needs_git


@pytest.fixture
def repository(tmp_path):
    (directory := tmp_path / "origin").mkdir()
    (directory / "file").touch()
    commit_all(directory)
    return directory


def add_commit(repository: Path, *tags: str) -> None:
    git(repository, "commit", "--allow-empty", f"--message=tagged {tags}")
    for tag in tags:
        git(repository, "tag", "--annotate", tag, f"--message={tag}")


def previous_tags(repository: Path, reference: str) -> list[str]:
    environment = os.environ | {"GITHUB_REF": reference}
    command = ["bash", str(ROOT / ".ci/previous-tags")]
    return subprocess.check_output(command, cwd=repository, env=environment, text=True).split()


@pytest.mark.parametrize(
    ("commits", "expected"),
    [
        (["v0.1.0"], []),
        (["v0.1.0-rc1 v0.1.0"], []),
        (["v0.1.0-rc1", "v0.1.0"], ["v0.1.0-rc1"]),
        (["v0.1.0-rc1", "v0.1.0", "v0.2.0-rc1"], ["v0.1.0"]),
        (["v0.1.0", "v0.2.0-rc1 v0.2.0"], ["v0.1.0"]),
        (["v0.1.0", "v0.2.0-rc9", "v0.2.0-rc10", "v0.2.0"], ["v0.1.0", "v0.2.0-rc10"]),
        (["v0.9.0", "v0.10.0", "deploy v0.10.1-eu1", "v0.11.0"], ["v0.10.0"]),
    ],
)
def test_a_tag_follows_the_previous_tag_and_the_previous_final_one(repository, commits, expected):
    for tags in commits:
        add_commit(repository, *tags.split())

    assert previous_tags(repository, f"refs/tags/{commits[-1].split()[-1]}") == expected


def test_a_patch_of_an_older_release_ignores_higher_versions(repository):
    add_commit(repository, "v0.1.0")
    add_commit(repository, "v0.2.0")
    git(repository, "checkout", "v0.1.0")
    add_commit(repository, "v0.1.1")
    assert previous_tags(repository, "refs/tags/v0.1.1") == ["v0.1.0"]

    add_commit(repository)
    assert previous_tags(repository, "refs/heads/maintenance") == ["v0.1.1"]

    git(repository, "checkout", "v0.2.0")
    assert previous_tags(repository, "refs/tags/v0.2.0") == ["v0.1.1"]


def test_a_shallow_clone_is_not_taken_for_the_first_release(repository, tmp_path):
    add_commit(repository, "v0.1.0")
    add_commit(repository, "v0.2.0")
    git(tmp_path, "clone", "--depth=1", repository.as_uri(), "clone")

    with pytest.raises(subprocess.CalledProcessError):
        previous_tags(tmp_path / "clone", "refs/tags/v0.2.0")


def test_nothing_is_published_unless_the_upgrade_has_passed():
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]

    def waits_for_upgrade(name: str) -> bool:
        needs = jobs[name].get("needs", [])
        return "upgrade" in needs or any(map(waits_for_upgrade, needs))

    assert {name for name in jobs if not waits_for_upgrade(name)} == {"test", "upgrade", "build"}


def test_no_job_before_a_publishing_job_is_skipped_on_a_tag():
    """GitHub would skip the publishing job too, and the run would still be green."""
    jobs = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
    needed = [jobs[name] for job in jobs.values() for name in job.get("needs", [])]
    workflows = [ROOT / job["uses"] for job in needed if "uses" in job]
    called = [
        job for path in workflows for job in yaml.safe_load(path.read_text())["jobs"].values()
    ]

    assert called
    assert {job.get("if") for job in needed + called} <= {None, "github.event_name == 'push'"}
