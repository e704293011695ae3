"""Commands for etcd-style alarms. While a NOSPACE alarm is active, the store is full."""

from typing import NamedTuple

from ...messages.meta import Alarm
from .command import Signed, Txn, View
from .spec import Kind, Scope, declare


@declare(19, Kind.WRITE, Scope.CLUSTER, on_full_disk=True, needs_admin=True)
class SetAlarm(NamedTuple):
    """Raise or disarm an alarm. Returns False if it was already in that state."""

    kind: int
    member: Signed
    active: int  # 1 raises the alarm, 0 disarms it

    def apply(self, txn: Txn) -> bool:
        return txn.admin().set_alarm(Alarm(self.kind, self.member), active=bool(self.active))


@declare(
    28,
    Kind.READ,
    Scope.CLUSTER,
    reads_live_state=False,
    on_full_disk=True,
    decode_result=lambda rows: tuple(Alarm(*row) for row in rows),
)
class ListAlarms(NamedTuple):
    """Return the active alarms."""

    def apply(self, view: View) -> tuple[Alarm, ...]:
        return view.alarms
