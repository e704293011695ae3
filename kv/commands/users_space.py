"""Which writes may change the space that stores the users, the roles and `auth_enabled`.

Dropping or emptying that space would disable authentication by accident. A TTL or a lease would
do so later, and the audit log could not say who had asked for it.
"""

from ...messages.access import USERS
from ...messages.client import Operation
from . import decode, is_write, operations_in
from .command import Command
from .delete import Delete
from .put import Put, PutWithOptions
from .spaces import CreateSpace

RULE = (
    "the space kvorum.users changes only by puts and deletes of named keys, without a TTL or a"
    " lease; use `kvorum user`, `kvorum role` and `kvorum auth` instead"
)


def misuses_users_space(operation: Operation) -> bool:
    """Return whether a validated operation is, or contains, a write that breaks `RULE`."""
    writes = (decode(each) for each in operations_in(operation) if is_write(each))
    return any(_names_users_space(write) and not _is_allowed(write) for write in writes)


def _names_users_space(write: Command) -> bool:
    # A command for keys has the field `space`, and one for a whole space has `name`.
    return USERS in (getattr(write, "space", None), getattr(write, "name", None))


def _is_allowed(write: Command) -> bool:
    if type(write) is PutWithOptions:
        return not (write.lease or write.ttl_ms)
    return type(write) in (CreateSpace, Put, Delete)
