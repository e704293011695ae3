"""The build hooks, which write the version and the description, and support editable installs.

The repository root is the package, but a checkout may have any name. For an editable install, the
build links `build/editable/kvorum` to the root, and the install puts `build/editable` on the path.
"""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

ROOT = Path(__file__).parents[1]

# Hatch loads this file by its path, so the repository's root is not importable.
sys.path.insert(0, str(ROOT))
from tools.release_pages import current_release, published, repository_url  # noqa: E402

sys.path.remove(str(ROOT))

RELATIVE_LINK = re.compile(
    r"(?P<picture>!?)\[(?P<text>[^\[\]]*)\]\((?P<path>[\w.@/-]+)(?P<anchor>#[\w-]+)?\)"
)


def with_absolute_links(markdown: str) -> str:
    """Make relative links absolute. If the repository's address is unknown, keep only the text."""

    def replace(link: re.Match[str]) -> str:
        if repository_url() is None:
            return "" if link["picture"] else link["text"]
        url = _file_url(link["path"], "raw") if link["picture"] else _link_url(link["path"])
        return f"{link['picture']}[{link['text']}]({url}{link['anchor'] or ''})"

    return RELATIVE_LINK.sub(replace, markdown)


def _link_url(path: str) -> str:
    # A document in the repository installs from a checkout, unlike its page on a release's site.
    release = current_release()
    page = release.page_url(path) if release else None
    return page or _file_url(path)


def _file_url(path: str, view: str = "blob") -> str:
    # A branch would move on, and the links of an old version would break.
    if os.environ.get("GITHUB_REF", "").startswith("refs/tags/"):
        revision = os.environ["GITHUB_REF"].removeprefix("refs/tags/")
    else:
        revision = os.environ.get("GITHUB_SHA", "HEAD")
    return f"{repository_url()}/{view}/{revision}/{path}"


class MetadataHook(MetadataHookInterface):
    """Provides the description and the links that the package index shows."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Add the fields, unless they have been read from a source distribution."""
        metadata.setdefault("readme", {"content-type": "text/markdown", "text": self._readme()})
        metadata.setdefault("urls", self._urls())

    def _readme(self) -> str:
        text = (ROOT / "README.md").read_text(encoding="utf-8")
        return with_absolute_links(published("README.md", text))

    def _urls(self) -> dict[str, str]:
        repository = repository_url()
        if repository is None:
            return {}
        release = current_release()
        site = release.site if release else None
        return {
            "Source": repository,
            "Documentation": site or _file_url("docs/index.md"),
            "Changelog": _link_url("CHANGELOG.md"),
            "Issues": f"{repository}/issues",
        }


class BuildHook(BuildHookInterface):  # type: ignore[type-arg]
    """Writes the file that `kvorum.__version__` comes from, and links an editable install."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Run before the wheel is built."""
        # `python launcher.py` runs the checkout's code, even if a wheel of it is installed.
        with suppress(OSError):  # the checkout may be read-only
            (ROOT / "VERSION").unlink(missing_ok=True)  # another user may have written it
            (ROOT / "VERSION").write_text(self.metadata.version)
        if version == "editable":
            self._link()
        else:
            self._directory = TemporaryDirectory()  # it must outlive the build
            file = Path(self._directory.name, "VERSION")
            file.write_text(self.metadata.version)
            build_data["force_include"][str(file)] = "VERSION"

    def _link(self) -> None:
        link = ROOT / "build/editable/kvorum"
        if link.exists():
            return
        link.parent.mkdir(parents=True, exist_ok=True)
        if sys.platform == "win32":  # unlike a symlink, a junction needs no privileges
            subprocess.run(["cmd", "/c", "mklink", "/J", link, ROOT], check=True)  # noqa: S607
        else:
            link.symlink_to("../..")
