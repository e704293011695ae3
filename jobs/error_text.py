"""Describes the failure of an attempt in a text that is short enough to store, or in one line."""

import re

from ..client.tracebacks import format_error
from ..platforms import preload_tracebacks  # noqa: F401 - formatting one must import nothing

ERROR_BYTES_MAX = 4_000
"""How much of an error is stored."""

ERROR_CHARACTERS_MAX = 500

HEAD_LENGTH_MIN = 50
"""How much room a long last line leaves for the lines before it, when an error is shortened."""

_GAP = " ... "
_CHAIN_LINK = re.compile(
    r"^(?:The above exception was the direct cause of the following exception"
    r"|During handling of the above exception, another exception occurred):\n\n",
    re.MULTILINE,
)
_GROUP_MARGIN = re.compile(r"^(?:  |\A)\| ", re.MULTILINE)  # not that of the group's members
_GROUP_BORDER = re.compile(r"\+-[- .]*")
_HEADER = re.compile(r'Traceback \(most |Stack \(most |\s*\+ Exception Group |File ".*", line \d')
_FRAME = re.compile(r'^  File ".*", line \d', re.MULTILINE)
_UNINDENTED = re.compile(r"^\S.*", re.MULTILINE)
_EXCEPTION = re.compile(r"[\w.<>]*[A-Z][a-z]\w*: ")


def describe_failure(error: BaseException | str) -> str:
    """Return the text of a failure, with an exception's traceback, in at most ERROR_BYTES_MAX."""
    text = error if isinstance(error, str) else format_error(error, has_frames=True)
    data = text.strip().encode(errors="replace")
    return _shorten(data, ERROR_BYTES_MAX).decode(errors="ignore")


def describe_error(error: BaseException | str) -> str:
    """Return a short description of a failure that is safe to store."""
    text = error if isinstance(error, str) else format_error(error, has_frames=False).strip()
    return _shorten(text, ERROR_CHARACTERS_MAX).encode(errors="replace").decode()


def error_headline(error: str) -> str:
    """Return the line of a stored error that has the exception's type and its message's start.

    That is the last exception of a chain, and a group rather than its members. For an error that is
    not a traceback, it is the first line.
    """
    head, tail = _split_at_gap(error)
    if _CHAIN_LINK.search(tail):
        head, tail = tail, ""
    head = _GROUP_MARGIN.sub("", _CHAIN_LINK.split(head)[-1])
    tail = _GROUP_MARGIN.sub("", tail)
    if frame := _FRAME.search(tail):  # the head may be about a cause, whose link was cut out
        line = _next_unindented(tail[frame.start() :])
    elif not _HEADER.match(head):
        line = head
    elif not (line := _next_unindented(head)):
        # The gap ends in the last frame, or it has swallowed the exception and ends in its message.
        line = _next_unindented(tail)
        line = line if _EXCEPTION.match(line) else ""
    lines = line.strip().splitlines()
    if not lines or _GROUP_BORDER.fullmatch(lines[0]):  # a full store keeps only the last line
        return error and "(the exception is not in the stored text)"
    headline = lines[0].rstrip()
    if headline.endswith(":"):  # the message starts on a later line
        _, _, message = error.rpartition(headline)
        return " ".join([headline, *message.strip().splitlines()[:1]])
    return headline


def _next_unindented(text: str) -> str:
    """Return the first line that is not indented, ignoring the one that the text starts with."""
    match = _UNINDENTED.search(text, 1)
    return match[0] if match else ""


def _split_at_gap(error: str) -> tuple[str, str]:
    """Split a failure where `_shorten` has left out lines. The first part ends with the gap."""
    data = error.encode()
    slack = 2 * len(_GAP)  # for the gap itself, and for the characters that the cuts have split
    middle = (data.rfind(b"\n") + 1) // 2
    gap = data.find(_GAP.encode(), max(0, middle - slack), middle + slack)
    if gap < 0 or len(data) < ERROR_BYTES_MAX - 2 * slack:
        return error, ""
    return data[:gap].decode().rstrip(" |") + _GAP, data[gap:].decode()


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
    gap = _GAP if isinstance(text, str) else _GAP.encode()  # type: ignore[redundant-expr]
    half = length // 2
    return text[:half] + gap + text[len(gap) - half :]
