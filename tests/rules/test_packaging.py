"""Builds the wheel from this checkout and checks what it contains."""

import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from zipfile import ZipFile

import pytest
from packaging.version import Version

from tests import ROOT
from tests.rules.packages import SHIPPED, files
from tests.rules.repositories import commit_all, git, needs_git

pytestmark = pytest.mark.slow

RELATIVE_LINK = r"\]\((?!https?://|#).*?\)"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Copy the checkout to a directory with another name, without any link."""
    ignored = shutil.ignore_patterns(
        ".*", "__pycache__", "build", "data", "dist", "docs", "VERSION"
    )
    return Path(shutil.copytree(ROOT, tmp_path / "some-clone", ignore=ignored))


def build(checkout: Path, hook: str = "build_wheel") -> Path:
    program = f"import hatchling.build as backend; print(backend.{hook}('dist'))"
    name = subprocess.check_output([sys.executable, "-P", "-c", program], cwd=checkout, text=True)
    return checkout / "dist" / name.strip()


def built_version(checkout: Path) -> Version:
    """Return the version of the checkout's wheel, after checking that its code reports the same."""
    file, site = build(checkout), checkout / "dist/site"
    with ZipFile(file) as wheel:
        wheel.extractall(site)
    program = "import kvorum; print(kvorum.__version__)"
    reported = subprocess.check_output([sys.executable, "-c", program], cwd=site, text=True)
    assert reported.strip() == file.name.split("-")[1]
    return Version(reported)


def unpack(archive: Path, directory: Path) -> Path:
    """Extract an archive, and return the one directory that it contains."""
    with tarfile.open(archive) as tar:
        tar.extraction_filter = lambda member, _: member
        tar.extractall(directory)
    (contents,) = directory.iterdir()
    return contents


def metadata_of(file: Path) -> str:
    with ZipFile(file) as wheel:
        (name,) = (name for name in wheel.namelist() if name.endswith("/METADATA"))
        return wheel.read(name).decode()


def build_wheel(checkout: Path, hook: str = "build_wheel") -> set[str]:
    with ZipFile(build(checkout, hook)) as wheel:
        return {path for path in wheel.namelist() if ".dist-info/" not in path}


def test_the_wheel_contains_exactly_the_product(checkout):
    contents = build_wheel(checkout)

    modules = {path for path in contents if path.endswith(".py") and "_pb2" not in path}
    expected = {file.relative_to(ROOT) for file in files(*SHIPPED, "__init__", "launcher")}
    assert modules == {f"kvorum/{path}" for path in expected}
    assert {"kvorum/py.typed", "kvorum/gateways/web/page/index.html"} <= contents


def test_the_launcher_reports_the_version_of_the_last_wheel(checkout):
    (checkout / "VERSION").write_text("0.0.1")
    version = built_version(checkout)
    command = [sys.executable, checkout / "launcher.py", "--version"]
    assert subprocess.check_output(command, text=True).split()[-1] == str(version)


def test_a_wheel_builds_although_the_checkouts_version_cannot_be_written(checkout):
    (checkout / "VERSION").mkdir()  # unlike a read-only directory, this also stops root
    assert built_version(checkout) == Version("0.1.dev0")


def test_init_works_from_the_wheel(checkout, tmp_path):
    build_wheel(checkout)
    with ZipFile(next(checkout.glob("dist/*.whl"))) as wheel:
        wheel.extractall(tmp_path / "site")

    launcher = tmp_path / "site/kvorum/launcher.py"
    subprocess.run([sys.executable, launcher, "init", "--hosts", "a,b,c"], cwd=tmp_path, check=True)


@pytest.mark.exhaustive
def test_earlier_builds_do_not_end_up_in_the_wheel(checkout):
    first = build_wheel(checkout)
    build_wheel(checkout, "build_editable")

    assert (checkout / "build/editable/kvorum/launcher.py").exists()
    assert build_wheel(checkout) == first


@pytest.mark.exhaustive
@needs_git
def test_an_archive_a_clone_an_sdist_and_a_tag_each_have_a_version(checkout, tmp_path):
    assert built_version(checkout) == Version("0.1.dev0")

    shutil.copy(ROOT / ".gitignore", checkout)
    commit_all(checkout)
    first = built_version(checkout)
    git(checkout, "commit", "--allow-empty", "--message=second")
    git(checkout, "tag", "deploy-eu1")
    second = built_version(checkout)
    assert Version(first.public) < Version(second.public)

    sdist = unpack(build(checkout, "build_sdist"), tmp_path / "sdist")
    assert built_version(sdist) == second

    git(tmp_path, "clone", "--depth=1", checkout.as_uri(), "shallow")
    assert built_version(tmp_path / "shallow").local == second.local

    git(checkout, "tag", "v1.2.3")
    assert built_version(checkout) == Version("1.2.3")


@pytest.mark.exhaustive
@needs_git
@pytest.mark.parametrize(
    ("tag", "version"),
    [("v1.2.3", "1.2.3"), ("v1.2.3-rc1", "1.2.3rc1"), ("v1.2.3-eu1", None), ("v1.2.3-1", None)],
)
def test_a_tag_and_its_source_archive_have_the_same_version(checkout, tmp_path, tag, version):
    for name in ".gitattributes", ".git_archival.txt", ".gitignore":
        shutil.copy(ROOT / name, checkout)
    commit_all(checkout)
    git(checkout, "tag", tag)
    git(checkout, "archive", "--prefix=kvorum/", f"--output={tmp_path}/source.tar", tag)
    archive = unpack(tmp_path / "source.tar", tmp_path / "archive")

    assert built_version(checkout).public == (version or "0.1.dev1")
    assert built_version(archive).public == (version or "0.1.dev0")


def test_the_description_links_to_the_repository_even_from_an_sdist(
    checkout, tmp_path, monkeypatch
):
    monkeypatch.setenv("GITHUB_SERVER_URL", "https://example.com")
    monkeypatch.setenv("GITHUB_REPOSITORY", "Owner/kvorum")
    monkeypatch.setenv("GITHUB_REF", "refs/tags/v1.2.3")
    sdist = unpack(build(checkout, "build_sdist"), tmp_path / "sdist")
    monkeypatch.setenv("GITHUB_REPOSITORY", "another/project")

    metadata = metadata_of(build(sdist))

    home = "https://example.com/Owner/kvorum"
    assert f"Project-URL: Source, {home}\n" in metadata
    assert f"]({home}/raw/v1.2.3/docs/pictures/failover.webp)" in metadata
    assert f"]({home}/blob/v1.2.3/docs/comparison.md#when-not-to-use-kvorum)" in metadata
    assert re.findall(RELATIVE_LINK, metadata) == []
    assert "```mermaid" not in metadata
    assert "pip install ." not in metadata


@pytest.mark.parametrize("tag", ["v1.2.3", "v1.2.3-rc1"])
def test_only_a_final_releases_description_links_documents_to_the_site(checkout, monkeypatch, tag):
    monkeypatch.setenv("GITHUB_SERVER_URL", "https://github.com")
    monkeypatch.setenv("GITHUB_REPOSITORY", "Owner/kvorum")
    monkeypatch.setenv("GITHUB_REF", f"refs/tags/{tag}")
    monkeypatch.setenv("SITE_URL", "https://example.com/docs")

    metadata = metadata_of(build(checkout))

    pages = set(re.findall(r"\]\(https://example\.com/docs/([^)]+)\)", metadata))
    files = set(re.findall(rf"/(?:blob|raw)/{tag}/([^)#]+)", metadata))
    assert {"README.md", "LICENSE", "actors", "docs/pictures/jobs.png"} <= files
    if tag == "v1.2.3":
        assert {file for file in files if file.endswith(".md")} == {"README.md"}
        assert "comparison.html#when-not-to-use-kvorum" in pages
        assert {"internals/decisions/index.html", "CHANGELOG.html"} <= pages
    else:
        assert not pages and "docs/comparison.md" in files


def test_the_description_has_no_dead_links_if_the_repository_is_unknown(checkout, monkeypatch):
    monkeypatch.delenv("GITHUB_REPOSITORY", raising=False)

    metadata = metadata_of(build(checkout))

    assert "Project-URL:" not in metadata
    assert re.findall(RELATIVE_LINK, metadata) == []
