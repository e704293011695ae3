"""Forget the past, and perhaps go on from a later revision."""

from typing import NamedTuple

from .command import Keys, Request

REVISION_MAX = 2**62
"""A store is not raised above this, so that it never runs out of revisions."""


class Compact(NamedTuple):
    """What keys were before that revision cannot be read any more, and its room is given back."""

    before: int

    def apply(self, keys: Keys) -> bool:
        """Forget it; True, also if it was forgotten already."""
        keys.compact(self.before)
        return True


class RaiseRevision(NamedTuple):
    """The store is at that revision, and can read no earlier one.

    A restored cluster begins with it. A client that remembers a revision of the old cluster is then
    told that it is compacted, and reads everything again; it would miss changes otherwise.
    """

    revision: int

    def apply(self, keys: Keys) -> bool:
        """Whether the store was at an earlier one."""
        return keys.raise_revision(self.revision)


def compact(revision: int, timeout: float | None = None) -> Request[bool]:
    """Forget what keys were before that revision, which stays readable itself."""
    return Request(Compact(revision), timeout)


def raise_revision(revision: int, timeout: float | None = None) -> Request[bool]:
    """Skip all revisions up to that one; returns False if the store is at it, or beyond it."""
    return Request(RaiseRevision(revision), timeout)
