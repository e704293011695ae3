"""Buffers large responses in memory or temporary files until their clients have read them.

A gRPC message starts with its length, so the gateway must fetch a whole response from the cluster
before it can send any of it.
"""

import asyncio
import os
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryFile

from .calls import CallFailed, StatusCode

MEMORY_BYTES_MAX = 33_554_432
"""Once buffered responses use this much memory, further data goes to temporary files."""

FILE_BYTES, FILES_MAX = 67_108_864, 64
"""The size of one temporary file, and how many may exist before new large responses must wait."""

WRITERS_MAX = 16
"""The most large responses that are assembled at a time. Further ones wait for their turn."""

FULL_POLL_S = 0.05


class MemoryChunk:
    """A part of a buffered response that is kept in memory."""

    __slots__ = ("__weakref__", "_data", "_spool")

    def __init__(self, spool: Spool, data: bytes) -> None:
        self._spool, self._data = spool, data
        spool.memory_bytes += len(data)

    def __del__(self) -> None:
        self._spool.memory_bytes -= len(self._data)

    def __len__(self) -> int:
        return len(self._data)

    def __getitem__(self, part: slice) -> bytes:
        return self._data[part]


class SpoolFile:
    """An append-only temporary file. It is deleted once no `FileChunk` refers to it."""

    def __init__(self, directory: Path | None) -> None:
        self.file = TemporaryFile(dir=directory)  # noqa: SIM115 - closed by the finalizer
        self.size = 0
        weakref.finalize(self, self.file.close)


class FileChunk:
    """A part of a buffered response that is kept in a temporary file."""

    __slots__ = ("__weakref__", "_file", "_offset", "_size")

    def __init__(self, file: SpoolFile, data: bytes) -> None:
        self._file, self._offset, self._size = file, file.size, len(data)
        written = 0
        while written < len(data):
            written += os.pwrite(file.file.fileno(), data[written:], file.size + written)
        file.size += written

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, part: slice) -> bytes:
        start, end, _ = part.indices(self._size)
        return os.pread(self._file.file.fileno(), end - start, self._offset + start)


Chunk = MemoryChunk | FileChunk
"""A part of a buffered response. Slicing it returns bytes. Its space is freed with the object."""


class Spool:
    """Buffers large responses in a fixed amount of memory, and spills the rest to disk.

    Attributes:
        directory: Where the temporary files are created, or None for the system's default.
        memory_bytes: The total size of the chunks in memory.
    """

    def __init__(self, directory: Path | None = None) -> None:
        self.directory = directory
        self.memory_bytes = 0
        self._files = weakref.WeakSet[SpoolFile]()
        self._by_digest = weakref.WeakValueDictionary[bytes, Chunk]()
        self._writers = asyncio.Semaphore(WRITERS_MAX)

    @property
    def is_full(self) -> bool:
        """Whether the temporary files have reached their limit."""
        return len(self._files) >= FILES_MAX

    @asynccontextmanager
    async def admission(self) -> AsyncIterator[None]:
        """Limit how many large responses are buffered at once: wait for a turn, and hold it.

        A new response also waits while there are too many temporary files. All parts of a
        response must therefore be buffered in one turn, or it could wait for its own files.
        """
        async with self._writers:
            while self.is_full:  # noqa: ASYNC110 - files are freed by the garbage collector
                await asyncio.sleep(FULL_POLL_S)
            yield

    def store(self, data: bytes) -> Chunk:
        """Buffer `data` in memory or in a temporary file, and return a handle to it.

        The data is freed when the handle is no longer referenced.

        Raises:
            CallFailed: A temporary file cannot be written.
        """
        if self.memory_bytes + len(data) <= MEMORY_BYTES_MAX:
            return MemoryChunk(self, data)
        try:
            file = next((file for file in self._files if file.size < FILE_BYTES), None)
            if file is None:
                self._files.add(file := SpoolFile(self.directory))
            return FileChunk(file, data)
        except OSError as error:
            raise spool_failure(error) from None

    def store_once(self, data: bytes) -> Chunk:
        """Like `store`, but share the chunk with other callers that store the same data."""
        digest = sha256(data).digest()
        chunk = self._by_digest[digest] = self._by_digest.get(digest) or self.store(data)
        return chunk


def spool_failure(error: OSError) -> CallFailed:
    """Return the error for a call whose response could not be written to a temporary file."""
    message = f"the gateway cannot write a large response to a temporary file: {error.strerror}"
    return CallFailed(StatusCode.RESOURCE_EXHAUSTED, message)
