"""The scripts from which `python -m tests.formats.make` records the logs of a feature level.

To pin a new command or limit, add a function that takes a `Log`, and list it in its module's
`SCRIPTS`. Reach each limit exactly, and exceed it by one. Editing a script affects only the levels
that have no sample of it yet.
"""

from tests.formats.effects.recorder import Script
from tests.formats.effects.scripts import (
    backups,
    keys,
    leases,
    members,
    quotas,
    regions,
    sessions,
    transactions,
    two_phase,
    users,
)

_MODULES = backups, keys, leases, members, quotas, regions, sessions, transactions, two_phase, users

SCRIPTS: dict[str, Script] = {
    f"{module.__name__.rpartition('.')[2]}.{script.__name__}": script
    for module in _MODULES
    for script in module.SCRIPTS
}
"""By the name of the sample."""
