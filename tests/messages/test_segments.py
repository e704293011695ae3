"""The segments of a key."""

import pytest

from kvorum.messages.segments import first_segment


@pytest.mark.parametrize(
    ("key", "start", "expected"),
    [
        (b"users/7/name", 0, b"users/"),
        (b"session:17", 0, b"session:"),
        (b"a:b/c", 0, b"a:"),
        (b"a/b:c", 0, b"a/"),
        (b"/registry/pods", 0, b"/"),
        (b"/registry/pods", 1, b"/registry/"),
        (b"a/b:c", 1, b"a/"),
        (b"a/b:c", 2, b"a/b:"),
        (b"a/b", 2, b"a/b"),
        (b"a/", 5, b"a/"),
        (b"visits", 0, b"visits"),
        (b"", 0, b""),
    ],
)
def test_a_segment_ends_at_the_first_separator_or_with_the_key(key, start, expected):
    assert first_segment(key, start) == expected
