"""Records which cluster and node own a data directory, so that no other node can use it.

Each LMDB environment stores its owner's `Identity`. The `member` file stores it too, together with
the node's bootstrap state, and serves as the directory's lock.
"""

import fcntl
import json
import os
from pathlib import Path
from typing import Any, NamedTuple
from zlib import crc32

from msgspec import ValidationError, convert

from ..messages.hello import MemberStage, MemberState
from ..platforms.files import list_directory, sync
from .errors import REBUILD_HINT, Damaged, StorageUnusable

FORMAT = 11
"""The version of the on-disk format; see "Changing a format" in CONTRIBUTING.md."""

MEMBER_FILE = "member"

_PARSE_ERRORS = (
    ValueError,
    TypeError,
    LookupError,
    AttributeError,
    RecursionError,
    ValidationError,
)


class Identity(NamedTuple):
    """Identifies a data directory's cluster, node and storage format version."""

    cluster: str  # the random cluster ID, because two clusters may have the same name
    node: int
    format: int = FORMAT

    def encode(self) -> bytes:
        """Serialize the identity for storage in an LMDB environment."""
        return _encode_line(self._asdict())

    def verify(self, path: Path, stored: bytes) -> None:
        """Check that the encoded identity stored at `path` equals this one.

        Raises:
            StorageUnusable: It differs.
            Damaged: It does not match its checksum.
        """
        try:
            owner = Identity(**_parse_line(stored))
        except _PARSE_ERRORS as error:
            raise Damaged(path.name, "the identity record does not match its checksum") from error
        _check_owner(path, owner, self)


class MemberFile:
    """The `member` file of a data directory, exclusively locked while this object is open.

    The file is an append-only list of checksummed JSON lines, and the last complete line is
    current. A crash during an update therefore leaves either the old state or the new one.
    """

    state: MemberState
    """The current state. It is set by `load` or `create`."""

    def __init__(self, directory: Path, identity: Identity) -> None:
        """Open and lock the data directory's `member` file, creating it if necessary.

        Raises:
            StorageUnusable: Another process holds the lock.
        """
        self.directory = directory
        self.identity = identity
        self._file = (directory / MEMBER_FILE).open("a+b")
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            self._file.close()
            raise StorageUnusable(f"{directory} is in use by another process") from error

    def load(self) -> bool:
        """Load `self.state` from the file. Return False if the file has no complete record.

        Raises:
            StorageUnusable: The file is damaged, or belongs to another node.
        """
        lines = self._complete_lines().splitlines()
        if not lines:
            return False
        try:
            fields = _parse_line(lines[-1])
            owner = Identity(*(fields[name] for name in Identity._fields))
            _check_owner(self.directory, owner, self.identity)
            self.state = convert([fields[name] for name in MemberState._fields], MemberState)
        except _PARSE_ERRORS as error:
            raise StorageUnusable(
                f"the identity record in {self.directory} is damaged: {REBUILD_HINT}"
            ) from error
        return True

    def create(self, state: MemberState) -> None:
        """Write and fsync the initial bootstrap state to a new node's `member` file."""
        self._append(state)

    def advance(self, state: MemberState) -> None:
        """Durably record whether this node is an initial member or joins an existing cluster."""
        assert self.state.stage is MemberStage.WAITING, "the bootstrap outcome is final"
        self._append(state)

    def close(self) -> None:
        """Close the `member` file, which releases the lock on the data directory."""
        self._file.close()

    def _complete_lines(self) -> bytes:
        """Return the file's contents, omitting the last line if a crash left it incomplete."""
        self._file.seek(0)
        data = self._file.read()
        end = data.rfind(b"\n") + 1
        if b"}" in data[end:-1]:
            raise StorageUnusable(f"the end of {self._file.name!r} is damaged: {REBUILD_HINT}")
        return data[:end]

    def _append(self, state: MemberState) -> None:
        self._file.truncate(len(self._complete_lines()))
        self._file.write(_encode_line(self.identity._asdict() | state._asdict()) + b"\n")
        self._file.flush()
        sync(self._file.fileno())
        self.state = state


def node_directories(data: Path) -> list[Path]:
    """Return the subdirectories that a node has used, whether or not a config lists that node.

    A node's name has no dot, so copies that were set aside, such as NODE.damaged, are left out.
    """
    candidates = (path for path in list_directory(data) if "." not in path.name)
    # Unlike `Path.is_file`, this does not raise for lost+found, which only root may enter.
    return [path for path in candidates if os.path.isfile(path / MEMBER_FILE)]  # noqa: PTH113


def read_owner(directory: Path) -> Identity | None:
    """Return whose data a directory holds, or None if its `member` file is missing or damaged."""
    try:
        lines = (directory / MEMBER_FILE).read_bytes().split(b"\n")[:-1]
        fields = _parse_line(lines[-1])
        return Identity(*(fields[name] for name in Identity._fields))
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, *_PARSE_ERRORS):
        return None


def check_not_renamed(directory: Path, identity: Identity) -> None:
    """Raise `StorageUnusable` if a node would start empty beside its data under another name."""
    if has_joined(directory):
        return
    for other in node_directories(directory.parent):
        if has_joined(other) and read_owner(other) == identity:
            raise StorageUnusable(
                f"{directory.name} has no data, but {other} holds the data of its ID,"
                f" {identity.node}. If you renamed the node in the config, change the name back to"
                f" {other.name}. If that directory is an obsolete copy, move it out of"
                f" {directory.parent}"
            )


def describe_other_format(path: Path, found: int, expected: int) -> str:
    """Explain what to do with data that this version cannot read."""
    return (
        f"{path} uses storage format {found}; this version requires {expected}: back it up with the"
        " previous version, move it aside, start the empty nodes with its cluster.key, and run"
        " `kvorum bootstrap --from BACKUP` (for `kvorum.open`, start nothing and add --embedded)."
        " If you can lose it, run `kvorum wipe`"
    )


def has_joined(directory: Path) -> bool:
    """Return whether a node's directory has taken part in a cluster. The node may be running."""
    try:
        lines = (directory / MEMBER_FILE).read_bytes().split(b"\n")[:-1]
        return bool(lines) and _parse_line(lines[-1])["stage"] != MemberStage.WAITING
    except OSError:  # it is not a node's directory, or has no `member` file yet
        return False
    except _PARSE_ERRORS:
        return True  # a damaged directory is not an empty one


def _checksum(fields: dict[str, Any]) -> int:
    return crc32(json.dumps(fields).encode())


def _encode_line(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields | {"crc": _checksum(fields)}).encode()


def _parse_line(line: bytes) -> dict[str, Any]:
    fields: dict[str, Any] = json.loads(line)
    if fields.pop("crc") != _checksum(fields):
        raise ValueError("a line of the `member` file does not match its checksum")
    return fields


def _check_owner(path: Path, owner: Identity, expected: Identity) -> None:
    if owner.format != expected.format:
        raise StorageUnusable(describe_other_format(path, owner.format, expected.format))
    if owner.cluster != expected.cluster:
        raise StorageUnusable(
            f"{path} belongs to cluster {owner.cluster}, not to {expected.cluster}: check that the"
            " right volume is mounted, and that cluster.key has not been replaced"
        )
    if owner.node != expected.node:
        raise StorageUnusable(
            f"{path} belongs to node {owner.node}, not to node {expected.node}: check that the"
            " right volume is mounted, and the node's ID in the config"
        )
