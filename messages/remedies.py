"""What an operator should do about each state in which a cluster may refuse writes.

The log, `kvorum status`, `kvorum doctor` and the web page share these texts.
"""

DISK_FULL = "Delete other files, enlarge the disk, or delete keys."

DISK_EXHAUSTED = (
    "Make space on that disk: delete other files, or enlarge the disk. Do not stop another node."
)

DISK_HUNG = "Check the disk and the kernel's log, or replace the node. Do not stop another node."

NO_LEADER = (
    "Run `kvorum status`. Start the nodes that are down, because a leader needs a quorum, and check"
    " the network between the peer ports."
)

_DISARM = "disarm it with `clerk alarm disarm`"

NEAR_QUOTA = (
    "Delete keys, which `clerk du` helps to find, or raise storage.quota_bytes and restart the"
    " nodes one at a time. Deleted keys count until their history is compacted. The size"
    " falls a few seconds after `clerk compact REVISION`."
)

ALARMS = {
    "NOSPACE": f"{NEAR_QUOTA} If the alarm stays after that, {_DISARM}.",
    "CORRUPT": (
        "A client has raised it, because damaged nodes repair themselves without an alarm. Find out"
        f" why, search the nodes' logs for `damaged` and `states differ`, and then {_DISARM}."
    ),
    "UNKNOWN": f"A client has raised an alarm of an unknown kind. Find out why, and {_DISARM}.",
}
"""By the name of each kind of alarm; see `alarm_name`."""
