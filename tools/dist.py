"""Builds and checks the packages, the Helm chart and the release notes, for `make dist`.

"Versions and releases" in CONTRIBUTING.md lists the outputs. Nothing is published here.
"""

import os
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path
from tempfile import TemporaryDirectory

from packaging.utils import parse_wheel_filename
from packaging.version import Version

from tools.hatch_build import ROOT, with_absolute_links
from tools.release_pages import RELEASE_TAG, Release, missing_passages, registry_path

PACKAGES = ROOT / "dist"
RELEASE = ROOT / "build/release"

# The README's first example expects a running cluster.
START_CLUSTER = """
import os, kvorum
with kvorum.Cluster(nodes=1) as cluster:
    os.environ["KVORUM_ENDPOINTS"] = ",".join(cluster.endpoints)
    exec({example!r}, {{}})
"""


class ReleaseError(Exception):
    """The sources cannot be released as they are."""


def main() -> None:
    """Replace the outputs of the previous run. If a check fails, none are left."""
    for directory in PACKAGES, RELEASE:
        shutil.rmtree(directory, ignore_errors=True)
    tag = find_tag(ROOT)
    if problems := missing_passages():
        raise ReleaseError("\n".join(problems))
    if not shutil.which("helm"):
        raise ReleaseError("Helm is not installed: see https://helm.sh/docs/intro/install/")

    with TemporaryDirectory() as temporary:
        work = Path(temporary)
        packages = work / "packages"
        release = work / "release"
        release.mkdir()

        wheel = build_packages(tag, packages)
        _, version, _, _ = parse_wheel_filename(wheel.name)
        if tag is not None and version != Version(tag):
            raise ReleaseError(f"the tag is {tag}, but the build has the version {version}")

        notes = release_notes((ROOT / "CHANGELOG.md").read_text(encoding="utf-8"), version)
        if tag is not None:
            notes += installation_notes(Release(tag.removeprefix("v")))
        (release / "notes.md").write_text(with_absolute_links(notes), encoding="utf-8")
        outputs = workflow_outputs(version, list_tags(ROOT))
        lines = [f"{name}={value}\n" for name, value in outputs.items()]
        (release / "outputs.txt").write_text("".join(lines))
        package_chart(version, outputs.get("image"), work / "chart", release)
        try_wheel(wheel, work / "trial")

        shutil.copytree(packages, PACKAGES)
        shutil.copytree(release, RELEASE)
    print(f"make: Kvorum {version} has passed the checks")


def find_tag(root: Path) -> str | None:
    """Return the tag to release, or None for an untagged commit or a source archive.

    A workflow names its tag. Otherwise it is the commit's highest one, because a release often has
    the same commit as its last candidate.

    Raises:
        ReleaseError: The tag is malformed, or the files are not those of the tag.
    """
    if not (root / ".git").exists():
        return None
    tags_here = list_tags(root, "--points-at=HEAD")
    reference = os.environ.get("GITHUB_REF", "")
    is_named = reference.startswith("refs/tags/")
    candidates = [reference.removeprefix("refs/tags/")] if is_named else tags_here
    if not candidates:
        return None

    tag = max(filter(RELEASE_TAG.fullmatch, candidates), key=Version, default=None)
    if tag is None:
        raise ReleaseError(
            f"the tag {candidates[0]} is malformed: replace it with one like v1.2.3 or v1.2.3-rc1"
        )
    if tag not in tags_here:
        raise ReleaseError(f"this commit does not have the tag {tag}: fetch it, and check it out")
    # A source distribution would also include untracked files.
    changes = _git(root, "status", "--porcelain", "--untracked-files=normal")
    if changes:
        raise ReleaseError(f"these files differ from {tag}; stash or remove them:\n{changes}")
    return tag


def list_tags(root: Path, *options: str) -> list[str]:
    """Return the tags that are meant as versions. A source archive has none."""
    if not (root / ".git").exists():
        return []
    return _git(root, "tag", "--list", *options, "v[0-9]*").split()


def semantic_version(version: Version) -> str:
    """Spell a version as Helm requires: 0.1.0rc1 is 0.1.0-rc1, and 0.1.dev7 is 0.1.0-dev7."""
    text = f"{version.major}.{version.minor}.{version.micro}"
    suffix = version.public.removeprefix(version.base_version).lstrip(".")
    if suffix:
        text += f"-{suffix}"
    if version.local:
        text += f"+{version.local}"
    return text


def release_notes(changelog: str, version: Version) -> str:
    """Return a version's section of the changelog. A candidate may use that of its release.

    Raises:
        ReleaseError: The section is missing or empty, and this is not a development version.
    """
    if version.is_devrelease:
        return "This is a development version.\n"
    for name in semantic_version(version), version.base_version:
        heading = rf"^## \[?{re.escape(name)}\]?(?: [^\n]*)?$"
        section = re.search(rf"{heading}(.*?)(?=^## |\Z)", changelog, re.MULTILINE | re.DOTALL)
        if section and section[1].strip():
            return section[1].strip() + "\n"
    raise ReleaseError(
        f"CHANGELOG.md lists no changes under `## {version.base_version}`: "
        "add them, and tag that commit instead"
    )


def installation_notes(release: Release) -> str:
    """Return the section of the release notes that says how to install exactly this version."""
    fields = release.fields()
    commands = [f"pip install kvorum=={fields['version']}"]
    if "image" in fields:
        commands.append(f"docker pull {fields['image']}")
        commands.append(f"helm pull {fields['chart']} --version {release.tag}")
    lines = ["", "### Install", "", "```sh", *commands, "```"]
    if release.site:
        lines += ["", f"The [documentation]({release.site}) has tutorials and deployment guides."]
    return "\n".join(lines) + "\n"


def workflow_outputs(version: Version, tags: list[str]) -> dict[str, str]:
    """Return the names and flags that release.yml publishes a version with."""
    tagged = [Version(tag) for tag in tags if RELEASE_TAG.fullmatch(tag)]
    is_superseded = any(other > version and not other.is_prerelease for other in tagged)
    is_latest = not version.is_prerelease and not is_superseded
    outputs = {
        "prerelease": str(version.is_prerelease).lower(),
        "latest": str(is_latest).lower(),
    }
    if path := registry_path():
        image_tag = semantic_version(version).replace("+", "_")  # a registry accepts no plus sign
        outputs["image"] = f"{path}:{image_tag}"
        outputs["latest-image"] = f"{path}:latest"
        outputs["charts"] = f"oci://{path}/charts"
    return outputs


def build_packages(tag: str | None, destination: Path) -> Path:
    """Build the source distribution and, from that, the wheel. Return the wheel."""
    environment = dict(os.environ)
    if tag is not None:  # `git describe` may choose another tag of the same commit
        environment["SETUPTOOLS_SCM_PRETEND_VERSION"] = str(Version(tag))
    # Without -P, Python could take the directory `build` for the module.
    _run(sys.executable, "-P", "-m", "build", "--outdir", destination, environment=environment)
    _run(sys.executable, "-m", "twine", "check", "--strict", *destination.iterdir())
    (wheel,) = destination.glob("*.whl")
    return wheel


def package_chart(version: Version, image: str | None, copy: Path, destination: Path) -> None:
    """Package a copy of the chart whose default image is `image`, and check the package."""
    shutil.copytree(ROOT / "deploy/chart", copy, ignore=shutil.ignore_patterns("__pycache__"))
    required = "keySecret=key"
    if image is None:
        required += ",image=kvorum"
    else:
        values = copy / "values.yaml"  # edited as text, because its comments document the chart
        text = values.read_text(encoding="utf-8")
        values.write_text(text.replace("\nimage: null\n", f"\nimage: {image}\n"), encoding="utf-8")
    versions = f"--version={semantic_version(version)}", f"--app-version={version}"
    _run("helm", "package", copy, *versions, "--destination", destination)
    (chart,) = destination.glob("*.tgz")
    _run("helm", "lint", "--strict", chart, "--set", required)
    _run("helm", "template", chart, "--set", required)  # unlike lint, it fails without an image


def try_wheel(wheel: Path, directory: Path) -> None:
    """Install the wheel into a new environment, and run the README's examples there."""
    venv.create(directory / "venv")
    python = directory / "venv/bin/python"
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("KVORUM_", "PYTHON"))
    }

    def run(*command: str | Path) -> None:
        _run(*command, directory=directory, environment=environment)

    run(sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", wheel)
    for command in "kvorum", "clerk":
        run(python.with_name(command), "--version")
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    client, embedded = re.findall(r"^```python\n(.*?)^```", readme, re.MULTILINE | re.DOTALL)
    run(python, "-c", START_CLUSTER.format(example=client))
    run(python, "-c", embedded)


def _git(root: Path, *arguments: str) -> str:
    return _run("git", *arguments, directory=root).rstrip()


def _run(
    *command: str | Path, directory: Path = ROOT, environment: dict[str, str] | None = None
) -> str:
    done = subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode != 0:
        words = " ".join(map(str, command))
        raise ReleaseError(f"`{words}` failed:\n{done.stdout}{done.stderr}")
    return done.stdout


if __name__ == "__main__":
    try:
        main()
    except ReleaseError as error:
        sys.exit(f"make: {error}")
