"""Builders for requests and compares, and the types of their results.

`op.put("a", "1")` describes the same write as `clerk.put("a", "1")` without sending it. Pass
requests to `clerk.txn`, `clerk.batch`, `clerk.submit` or `clerk.call`, which apply the clerk's
space and codec. The `Clerk` methods of the same names document the arguments.

Compares are the conditions of a transaction: `op.version("a") == 0`, `op.exists("a")`.
"""

from .admin import *  # noqa: F403
from .compares import *  # noqa: F403
from .pagination import *  # noqa: F403
from .requests import *  # noqa: F403
from .results import *  # noqa: F403
from .values import *  # noqa: F403
