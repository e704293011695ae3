"""Stores backup files in S3, Google Cloud Storage or Azure Blob Storage.

Only this module imports obstore, and it is loaded only when a command is given a bucket's URL.
"""

import errno
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import BinaryIO

from obstore.exceptions import BaseError, PermissionDeniedError
from obstore.store import from_url

from ..config import ConfigError
from .file import BackupError, BackupReader, LocationError, Verify

PART_BYTES = 5 * 1024 * 1024
PARTS_MAX = 10_000
"""S3's limits on a multipart upload: the smallest size of a part, and the most parts."""

PARALLEL_PARTS = 4

RETRY_TIME = timedelta(seconds=10)
"""For how long a failed request is repeated."""

PART_TIMEOUT = "10min"
"""The timeout of a request that carries a part, which allows for an uplink of 300 kbit/s.

Other requests keep obstore's 30 s, so that an outage is usually noticed sooner.
"""


class Bucket:
    """A `Location` in object storage: the objects directly under a URL such as s3://bucket/prod."""

    # A conditional put could replace a lock, but obstore would hold the whole file in memory.
    has_lock = False

    def __init__(self, url: str) -> None:
        self._url = url.rstrip("/")
        if url.startswith("s3:"):
            _check_aws_variables()
        connect = partial(from_url, self._url, retry_config={"retry_timeout": RETRY_TIME})
        try:
            self._store = connect()
            with _timeout(PART_TIMEOUT):
                self._store_for_parts = connect()
        except BaseError, ValueError:
            raise ConfigError(
                f"cannot use {self}: check the URL, that the provider's environment variables"
                " are complete and valid, and that this host has CA certificates"
            ) from None

    def __str__(self) -> str:
        return self._url

    def path_of(self, name: str) -> str:
        return f"{self._url}/{name}"

    def sizes(self) -> dict[str, int]:
        with _os_errors(self._url):
            objects = self._store.list_with_delimiter()["objects"]
        return {each["path"]: each["size"] for each in objects}

    def read(self, name: str, start: int, end: int) -> bytes:
        if start == end:  # HTTP has no empty ranges
            return b""
        with _os_errors(self.path_of(name)):
            return bytes(self._store.get_range(name, start=start, end=end))

    @contextmanager
    def open(self, name: str) -> Iterator[BinaryIO]:
        with tempfile.TemporaryFile() as copy:
            copy.writelines(self._download(name))
            copy.seek(0)
            yield copy

    def delete(self, name: str) -> None:
        with suppress(FileNotFoundError), _os_errors(self.path_of(name)):
            self._store.delete(name)

    def stage(self, _prefix: str) -> BinaryIO:
        return tempfile.TemporaryFile()

    def publish(self, staged: BinaryIO, name: str, verify: Verify) -> None:
        # Renaming an object needs the permission to delete. The file is therefore verified first,
        # and uploaded under its final name, where it appears whole or not at all.
        staged.seek(0)
        verify(BackupReader(staged, "the temporary file"))
        self._upload(staged, name)
        staged.seek(0)
        parts_match = all(part == staged.read(len(part)) for part in self._download(name))
        if not parts_match or staged.read(1):
            raise BackupError(
                f"{self.path_of(name)} differs from what was uploaded: delete it, and try again"
            )

    def discard(self) -> None:
        """Do nothing, because the staged file has no name, and disappears with the process."""

    def _upload(self, file: BinaryIO, name: str) -> None:
        size = file.seek(0, os.SEEK_END)
        file.seek(0)
        part_bytes = max(PART_BYTES, size // PARTS_MAX + 1)
        # Given the file itself, obstore would not let signal handlers run until it has finished.
        parts = (file.read(part_bytes) for _ in range(0, size, part_bytes))
        with _os_errors(self.path_of(name)):
            self._store_for_parts.put(
                name,
                parts,
                use_multipart=size > part_bytes,
                chunk_size=part_bytes,
                max_concurrency=PARALLEL_PARTS,
            )

    def _download(self, name: str) -> Iterator[bytes]:
        """Yield an object in parts, because obstore's timeout applies to a whole request."""
        with _os_errors(self.path_of(name)):
            size = self._store.head(name)["size"]
            for start in range(0, size, PART_BYTES):
                end = min(size, start + PART_BYTES)
                yield bytes(self._store_for_parts.get_range(name, start=start, end=end))


@contextmanager
def _timeout(duration: str) -> Iterator[None]:
    """Set the timeout of the stores that the block creates.

    obstore's `client_options` would discard the user's other variables, such as AWS_ALLOW_HTTP.
    """
    names = "AWS_TIMEOUT", "GOOGLE_TIMEOUT", "AZURE_TIMEOUT"
    previous = {name: os.environ[name] for name in names if name in os.environ}
    os.environ.update(dict.fromkeys(names, duration))
    try:
        yield
    finally:
        for name in names:
            del os.environ[name]
        os.environ.update(previous)


def _check_aws_variables() -> None:
    """Refuse two common mistakes, which make obstore panic instead of raising an error."""
    for name, value in os.environ.items():
        if name.startswith("AWS_") and value != value.strip():
            raise ConfigError(f"{name} starts or ends with a space or a line break: remove it")
        if name.startswith("AWS_ENDPOINT") and not value.startswith(("https://", "http://")):
            raise ConfigError(f"{name} must start with https:// or http://")


@contextmanager
def _os_errors(url: str) -> Iterator[None]:
    """Replace obstore's errors, which quote requests and responses that may contain credentials."""
    try:
        yield
    except FileNotFoundError:
        raise FileNotFoundError(errno.ENOENT, "no such bucket or object", url) from None
    except PermissionDeniedError as error:
        raise PermissionError(errno.EACCES, _explain(str(error)), url) from None
    except (BaseError, ValueError) as error:
        raise LocationError(errno.EIO, _explain(str(error)), url) from None


def _explain(error: str) -> str:
    if re.search(r"/latest/api/token|/latest/meta-data|token request", error):
        return "found no credentials: set the provider's variables, or give this host an identity"
    if "BadScheme" in error:
        return "the endpoint does not use HTTPS: to allow that for S3, set AWS_ALLOW_HTTP=true"
    if "InvalidCertificate" in error:
        return "the server's certificate is not trusted: check the endpoint, or set SSL_CERT_FILE"
    if "Object Lock" in error:
        return "a bucket with Object Lock needs checksums: set AWS_CHECKSUM_ALGORITHM=sha256"
    status = re.search(r"status code: ([0-9]{3})", error)
    code = re.search(r"<Code>([A-Za-z]+)</Code>", error)
    answer = " ".join(match[1] for match in (status, code) if match)
    if not answer:
        return "cannot reach the bucket: check the network, the endpoint and the region"
    if answer.startswith(("401", "403", "AccessDenied")):
        return f"access denied ({answer}): check the credentials and their permissions"
    if answer.startswith(("429", "5")):
        return f"the storage service is unavailable ({answer}): try again later"
    return f"the request was refused ({answer}): check the bucket's name, region and credentials"
