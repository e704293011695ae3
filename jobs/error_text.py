"""Describes the failure of an attempt in a text that is short enough to store."""

from ..client.tracebacks import format_error
from ..platforms import preload_tracebacks  # noqa: F401 - formatting one must import nothing

ERROR_BYTES_MAX = 4_000
"""How much of an error is stored."""

ERROR_CHARACTERS_MAX = 500

HEAD_LENGTH_MIN = 50
"""How much room a long last line leaves for the lines before it, when an error is shortened."""


def describe_failure(error: BaseException | str) -> str:
    """Return the text of a failure, with an exception's traceback, in at most ERROR_BYTES_MAX."""
    text = error if isinstance(error, str) else format_error(error, has_frames=True)
    data = text.strip().encode(errors="replace")
    return _shorten(data, ERROR_BYTES_MAX).decode(errors="ignore")


def describe_error(error: BaseException | str) -> str:
    """Return a short description of a failure that is safe to store."""
    text = error if isinstance(error, str) else format_error(error, has_frames=False).strip()
    return _shorten(text, ERROR_CHARACTERS_MAX).encode(errors="replace").decode()


def _shorten[S: (str, bytes)](text: S, length: int) -> S:
    """Fit an error into a length. Its last line has priority, because that names the cause."""
    if len(text) <= length:
        return text
    *earlier_lines, last_line = text.splitlines(keepends=True)
    head_length = sum(map(len, earlier_lines))
    last_line = _cut_middle(last_line, length - min(head_length, HEAD_LENGTH_MIN))
    return _cut_middle(text[:head_length], length - len(last_line)) + last_line


def _cut_middle[S: (str, bytes)](text: S, length: int) -> S:
    if len(text) <= length:
        return text
    gap = " ... " if isinstance(text, str) else b" ... "  # type: ignore[redundant-expr]
    half = length // 2
    return text[:half] + gap + text[len(gap) - half :]
