"""MkDocs hooks that add the files outside docs/ and the command reference to the site.

The pages are written to be read in the repository, so they link to source files with relative
paths. The site gets a plain-text copy of each file that a page links to.
"""

import logging
import posixpath
import re
import sys
from collections.abc import Iterator
from html import escape, unescape
from importlib.metadata import distribution
from pathlib import Path
from tempfile import TemporaryDirectory

import click
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.plugins import event_priority
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page
from mkdocs.utils import get_relative_url

from kvorum.cli.clerk.main import root as clerk
from kvorum.cli.kvorum.main import root as kvorum

ROOT = Path(__file__).resolve().parent.parent

# MkDocs loads this file by its path, and restores the search path afterwards.
sys.path.insert(0, str(ROOT))
from tools.release_pages import (  # noqa: E402
    ROOT_PAGES,
    SETTINGS_PAGE,
    published,
    repository_url,
    site_path,
    site_url,
)

MERMAID = "assets/javascripts/mermaid.js"
API_SOURCES = (
    "__init__.py",
    "config",
    "platforms",
    "client",
    "cluster",
    "jobs",
    "kv",
    "messages",
)
RELATIVE_LINK = re.compile(r"(?<=\]\()([\w.@/-]+)(#[\w-]*)?(?=\))")
CODE_BLOCK = re.compile(r"(<pre>(?:<span></span>)?<code)>(.*?)(?=</code>)", re.DOTALL)
SHELL_COMMAND = re.compile(
    r"""
    ^\$\ (
        .*(?<!<)<<-?\ *['"]?(\w+).*\n (?:.*\n)*? \t*\2$  # with a here-document
        | (?:.*(?:\\|\||&&)\n)* .*  # with the lines that continue it
    )
    """,
    re.MULTILINE | re.VERBOSE,
)
PYTHON_STATEMENT = re.compile(r"^>>> (.*(?:\n\.\.\.(?: .*)?$)*)", re.MULTILINE)
# Markdown reads the prompt `>>>` as three nested quotations.
GARBLED_EXAMPLE = re.compile(r"(<blockquote>\s*){3}")

_log = logging.getLogger("mkdocs.hooks")
_package_parent = TemporaryDirectory()


@event_priority(100)
def on_config(config: MkDocsConfig) -> None:
    """Set the addresses of the site and the repository, and tell mkdocstrings where the API is.

    It gets a temporary `kvorum` package of symlinks to the source files. The real package directory
    is the repository root, which also contains the tests and .venv.
    """
    config.site_url = site_url() or config.site_url  # `mkdocs serve` sets its own
    if repository := repository_url():
        config.repo_url = repository
        config.repo_name = "/".join(repository.split("/")[-2:])
    package = Path(_package_parent.name, "kvorum")
    if not package.exists():
        package.mkdir()
        for name in API_SOURCES:
            (package / name).symlink_to(ROOT / name)
    config.plugins["mkdocstrings"].config.handlers["python"]["paths"] = [_package_parent.name]


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add the pages in the repository root, the generated references, Mermaid and linked files."""
    for name in ROOT_PAGES:
        files.append(File.generated(config, name, abs_src_path=str(ROOT / name)))
    for name, command in {"kvorum": kvorum, "clerk": clerk}.items():
        content = "\n\n".join(_help_sections(click.Context(command, info_name=name)))
        files.append(File.generated(config, f"reference/commands/{name}.md", content=content))
    settings = (ROOT / "config.yaml").read_text(encoding="utf-8")
    content = f"# All settings\n\n```yaml\n{settings}```"
    files.append(File.generated(config, SETTINGS_PAGE, content=content))
    mermaid = distribution("mermaidx").locate_file("mermaidx/assets/mermaid.js")
    files.append(File.generated(config, MERMAID, abs_src_path=str(mermaid)))
    linked = {
        _repository_path(page, target)
        for page in files.documentation_pages()
        for target, _ in RELATIVE_LINK.findall(page.content_string)
    }
    for path in sorted(linked):
        if site_path(path).startswith("source/") and (ROOT / path).exists():
            files.append(File.generated(config, site_path(path), content=_as_text(ROOT / path)))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Adapt the page to a release, and point each relative link at its target in the site."""
    name = page.file.src_uri
    markdown = published(name if name in ROOT_PAGES else f"docs/{name}", markdown)

    def relocate(link: re.Match[str]) -> str:
        target = site_path(_repository_path(page.file, link[1]))
        directory = posixpath.dirname(page.file.src_uri) or "."
        return posixpath.relpath(target, directory) + (link[2] or "")

    return RELATIVE_LINK.sub(relocate, markdown)


def on_page_content(html: str, page: Page, **_: object) -> str:
    """Tell the copy buttons what to copy, and load the scripts of a page with diagrams.

    Without the site's copy of Mermaid, the theme would use a CDN.
    """
    html = CODE_BLOCK.sub(_copying_only_commands, html)
    if 'class="mermaid"' not in html:
        return html
    urls = (get_relative_url(script, page.url) for script in (MERMAID, "diagrams.js"))
    return html + "".join(f'<script src="{url}"></script>' for url in urls)


def on_post_page(html: str, page: Page, **_: object) -> None:
    """Warn about examples that are not rendered as code, which fails the strict build."""
    if GARBLED_EXAMPLE.search(html):
        _log.warning(
            "%s shows an example as a quotation: put it under `Examples:` in its docstring",
            page.file.src_uri,
        )


def _copying_only_commands(block: re.Match[str]) -> str:
    """Make the copy button of a block that starts with a prompt omit the prompts and the output."""
    text = unescape(re.sub(r"<[^>]*>", "", block[2]))
    if text.startswith("$ "):
        commands = [match[1] for match in SHELL_COMMAND.finditer(text)]
    elif text.startswith(">>> "):
        commands = [re.sub(r"\n\.\.\. ?", "\n", each) for each in PYTHON_STATEMENT.findall(text)]
    else:
        return block[0]
    return f'{block[1]} data-copy="{escape("\n".join(commands))}">{block[2]}'


def _repository_path(page: File, target: str) -> str:
    directory = "" if page.src_uri in ROOT_PAGES else posixpath.dirname(f"docs/{page.src_uri}")
    return posixpath.normpath(posixpath.join(directory, target))


def _as_text(path: Path) -> bytes:
    """Return a file's contents, or a directory's listing, as text for the docs site.

    The text starts with a byte order mark, so that browsers decode it as UTF-8.
    """
    if path.is_file():
        return path.read_text(encoding="utf-8").encode("utf-8-sig")
    names = sorted(child.name for child in path.iterdir() if child.name != "__pycache__")
    return "\n".join(names).encode("utf-8-sig")


def _help_sections(context: click.Context, level: int = 1) -> Iterator[str]:
    """Yield the `--help` output of a command and of all its subcommands, under headings."""
    command = context.command
    yield f"{'#' * level} {context.command_path}\n\n```text\n{command.get_help(context)}\n```"
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            subcommand = command.get_command(context, name)
            if subcommand and not subcommand.hidden:
                yield from _help_sections(click.Context(subcommand, context, name), level + 1)
