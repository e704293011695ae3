"""What one client has, and nobody else, as long as its lease lives."""

from ..kv.client import op
from ..kv.client.op import Text, to_bytes
from ..kv.commands.transaction import Compare
from .both_clerks import AnyClerk, AnyLease, Recipe


class Holding(Recipe[AnyClerk]):
    """A lock or a job: its key belongs to a lease, which is renewed in the background."""

    key: bytes
    lease: AnyLease

    @property
    def is_lost(self) -> bool:
        """Whether it is another client's, or may be: the lease has ended, or may have."""
        return self.lease.is_lost

    def check(self) -> None:
        """Raise LeaseExpired if it is lost."""
        self.lease.check()

    @property
    def fence(self) -> Compare:
        """For `when` of a transaction: it writes only if this is not lost, whatever was paused."""
        return op.lease(self.key) == self.lease.id


def prefix_of(name: Text, kind: bytes) -> bytes:
    """What the keys of a lock or a queue begin with, and those of no other one."""
    given = to_bytes(name)
    if b"//" in given + b"/":
        raise ValueError(f"a name contains no // and ends with no /: {name!r} does")
    return b"%s//%s/" % (given, kind)
