"""A location holds backups. It is a directory, or a prefix in a bucket."""

import re
from contextlib import AbstractContextManager
from pathlib import Path
from typing import BinaryIO, Protocol

from ..config import ConfigError
from .directory import Directory
from .file import Verify
lazy from .bucket import Bucket  # it needs an optional extra

SCHEMES = "s3", "gs", "az"


class Location(Protocol):
    """The file operations that `catalog.py` needs.

    They raise `OSError`. A `LocationError` concerns the whole location, not just one file.
    """

    has_lock: bool
    """Whether `stage` keeps out other writers with the same prefix."""

    def path_of(self, name: str) -> str:
        """Return the path or URL by which a user can name a file."""

    def sizes(self) -> dict[str, int]:
        """Return the size of each file by its name, without links and subdirectories."""

    def read(self, name: str, start: int, end: int) -> bytes:
        """Return a range of a file's bytes."""

    def open(self, name: str) -> AbstractContextManager[BinaryIO]:
        """Open a file, or a temporary local copy of it."""

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""

    def stage(self, prefix: str, /) -> AbstractContextManager[BinaryIO]:
        """Open a temporary file for a new backup, whose name will start with `prefix`."""

    def publish(self, staged: BinaryIO, name: str, verify: Verify) -> None:
        """Verify the staged file, store it durably under `name`, and check what was stored."""

    def discard(self) -> None:
        """Delete the staged file, if there is one. A signal handler may call this."""


def is_bucket_url(text: str) -> bool:
    """Return whether `text` is a bucket's URL instead of a path.

    Raises:
        ConfigError: It is some other URL. The message omits it, because it may contain a secret.
    """
    url = re.match(r"\s*([A-Za-z][A-Za-z0-9+.-]*):/", text)
    if not url:
        return False
    scheme = url[1]
    if scheme not in SCHEMES:
        raise ConfigError(f"{scheme}:// is not supported: use a path, s3://, gs:// or az://")
    if not re.fullmatch(rf"{scheme}://[\w.-]+(/[^?#]*)?", text):
        raise ConfigError(
            f"the URL must have the form {scheme}://BUCKET/PATH. Set the credentials and the"
            " endpoint in the provider's environment variables"
        )
    return True


def open_location(text: str) -> Location:
    """Return the location with this path or URL, without accessing it."""
    if not is_bucket_url(text):
        return Directory(Path(text))
    try:
        return Bucket(text)
    except ModuleNotFoundError:
        raise ConfigError("buckets need an extra: run `pip install 'kvorum[cloud]'`") from None
