"""An example of each command, with its wire format."""

from typing import Any

from kvorum.kv.clerk import op
from kvorum.kv.clerk.op.admin import (
    backup_list,
    backup_record,
    begin_restore,
    compact,
    list_alarms,
    list_regions,
    raise_revision,
    record_backup,
    record_restore,
    remember_backup,
    remove_member,
    restore_backup_list,
    set_alarm,
    set_member,
    set_outage,
    set_zone,
    transfer_leadership,
)
from kvorum.kv.clerk.op.requests import list_leases, read_changes
from kvorum.kv.commands import audit, imports, pins, regions, two_phase
from kvorum.kv.commands.backups import Cut, ReissueLeases, RestoreLease, SkipIds
from kvorum.kv.commands.command import Bound, Key, Name, Signed, Value
from kvorum.kv.commands.noop import Noop
from kvorum.kv.commands.sequences import DeleteFirst, MoveFirst, PutStamped
from kvorum.kv.commands.transaction import Transaction
from kvorum.messages.backup_list import BackupList
from kvorum.messages.client import Operation

FILTERS = {
    "min_create_revision": 6,
    "max_create_revision": 7,
    "min_mod_revision": 8,
    "max_mod_revision": 9,
    "offset": 4,
}

PART, REGIONS = Transaction((), (), ()), two_phase.RegionIds((3,))
ENTRY = Bound(b"head"), Bound(b"tail"), Value(b"v"), 5

GOLDEN: list[tuple[op.Request[Any], Operation]] = [
    (op.Request(Noop()), (0,)),
    (op.put("k", "v"), (1, b"k", b"v", None)),
    (op.in_space("s", op.put("k", "v")), (1, b"k", b"v", b"s")),
    (op.append("k", "v"), (2, b"k", b"v", None)),
    (op.delete("k"), (3, b"k", None)),
    (
        op.Request(MoveFirst(Bound(b"a"), Bound(b"b"), Key(b"k"), 2)),
        (49, b"a", b"b", b"k", 2, 0, None),
    ),
    (op.Request(PutStamped(Key(b"q"), (ENTRY,), Bound(b""))), (57, b"q", (ENTRY,), b"", None)),
    (op.Request(DeleteFirst(Bound(b"a"), Bound(b"b"), 2)), (58, b"a", b"b", 2, None)),
    (op.wall_clock(), (50,)),
    (op.increment("k", -5, ttl=1), (4, b"k", -5, 1_000, None)),
    (compact(7), (5, 7, None)),
    (op.create_space("s", history=7, value_bytes_max=8), (6, b"s", 7, 8)),
    (op.drop_space("s"), (7, b"s")),
    (op.grant(8, lease=7), (8, 7, 8_000, 0)),
    (op.keep_alive(7, 8), (9, (7, 8))),
    (op.put("k", "v", lease=7, must_exist=True), (10, b"k", b"v", 7, 0, 4, None)),
    (op.put("k", ttl=8, keep_value=True), (10, b"k", b"", 0, 8_000, 1, None)),
    (op.put("k", "v", keep_lease=True), (10, b"k", b"v", 0, 0, 2, None)),
    (set_member(4, "n", "c", "p"), (11, 4, b"n", b"c", b"p", 0, 0)),
    (remove_member(4), (12, 4, 0)),
    (transfer_leadership(4), (13, 4)),
    (raise_revision(7), (14, 7)),
    (set_member(4, "n", "c", "p", learner=True), (15, 4, b"n", b"c", b"p", 0, 0)),
    (
        op.txn([op.version("k") == 0], [op.put("k", "v")], [op.get("k")]),
        (16, ((1, 0, b"k", b"k\0", 0, None),), ((1, b"k", b"v", None),), ((20, b"k", 0, 0, None),)),
    ),
    (op.put_many({"k": "v", "l": "w"}), (100, (b"k", b"l"), (b"v", b"w"), None)),
    (op.delete_range("a", "b"), (17, b"a", b"b", None)),
    (op.revoke(7), (18, 7)),
    (set_alarm(1, 4, active=True), (19, 1, 4, 1)),
    (op.get("k", revision=5), (20, b"k", 5, 0, None)),
    (op.lookup("k", revision=5), (21, b"k", 5, 0, None)),
    (
        op.page("a", "b", revision=5, limit=10, reverse=True, keys_only=True, **FILTERS),  # type: ignore[arg-type]
        (22, b"a", b"b", 5, 10, 3, 6, 7, 8, 9, 4, None),
    ),
    (op.count(start="a", end="b", revision=5, offset=4), (23, b"a", b"b", 5, 4, None)),
    (read_changes("a", "b", 5, previous=True, puts=False), (24, b"a", b"b", 5, 3, 0, None)),
    (op.spaces(), (25,)),
    (op.time_to_live(7), (26, 7, 1, 0, b"")),
    (list_leases(7), (27, 7)),
    (list_alarms(), (28,)),
    (op.expire("k", 8), (29, b"k", 8_000, None)),
    (op.ttl("k"), (30, b"k", None)),
    (op.clock(), (31,)),
    (
        op.create_space("s", history=5, value_bytes_max=6, sharded=True, shard_separator="/"),
        (32, b"s", 5, 6, b"/", 3, 1, 0),
    ),
    (list_regions("s", 5), (33, b"s", 5)),
    (op.Request(regions.SplitRegion(Name(b"s"), Key(b"k"), 5)), (34, b"s", b"k", 5, 0)),
    (op.Request(regions.MergeRegions(7, 8)), (66, 7, 8)),
    (op.Request(regions.StartMerge(7, 1, 8, 2, Signed(-3), Signed(4))), (67, 7, 1, 8, 2, -3, 4)),
    (op.Request(regions.MovePeer(7, 5, 1, 2)), (35, 7, 5, 1, 2)),
    (op.Request(regions.SetRegionLeader(7, 5, 1)), (36, 7, 5, 1)),
    (op.Request(regions.RecoverRegion(7, 2, 1)), (37, 7, 2, 1, 0, 0)),
    (op.Request(regions.PlaceRegion(7, (1, 2))), (38, 7, (1, 2), ())),
    (op.Request(regions.AdvanceRegion(7, 5, 2, 1)), (39, 7, 5, 2, 1)),
    (op.Request(regions.DropPeer(7, 9)), (40, 7, 9)),
    (op.Request(regions.DropRegion(7)), (41, 7)),
    (op.Request(regions.SetSpaceFull(Name(b"s"), 1)), (42, b"s", 1)),
    (op.Request(regions.Seal()), (43,)),
    (op.Request(regions.SetClosed(5, 1)), (68, 5, 1)),
    (record_backup(7), (44, 7)),
    (record_restore(5, 7, is_finished=True), (45, 5, 7, 1)),
    (begin_restore(5, 7), (98, 5, 7, 0)),
    (backup_list(), (101,)),
    (remember_backup(5, 7), (102, 5, 7)),
    (restore_backup_list(BackupList(bytes(16))), (103, bytes(16))),
    (backup_record(), (46,)),
    (set_outage(4, active=True), (47, 4, 1, 0)),
    (op.Request(regions.CancelMove(7, 5, 1, 2)), (48, 7, 5, 1, 2)),
    (op.Request(imports.BeginImport(5, 7)), (51, 5, 7)),
    (op.Request(imports.ImportLease(5, 7)), (52, 5, 7)),
    (
        op.Request(imports.ImportKey(Key(b"k"), 2, 3, 4, Value(b"v"), 5)),
        (53, b"k", 2, 3, 4, b"v", 5),
    ),
    (op.Request(imports.HashImport()), (54,)),
    (op.Request(imports.FinishImport(2)), (55, 2)),
    (op.Request(audit.RecordExport(7)), (62, 7)),
    (op.Request(audit.RecordRegionRestore(Name(b"s"), 7)), (63, b"s", 7)),
    (op.Request(audit.RecordRecovery(7)), (64, 7)),
    (
        op.Request(audit.RecordDenial(Value(b"u"), Name(b"s"), Name(b"a"), 7), consistency=0),
        (65, b"u", b"s", b"a", 7),
    ),
    (op.Request(imports.ImportEvent(Key(b"k"), 1)), (56, b"k", 1)),
    (op.Request(two_phase.Prepare(9, 2, 1, (0,), PART)), (70, 9, 2, 1, (0,), (16, (), (), ()))),
    (op.Request(two_phase.Decide(9, REGIONS, 1, (), PART)), (71, 9, (3,), 1, (), (16, (), (), ()))),
    (op.Request(two_phase.Finish(9, 1)), (72, 9, 1)),
    (op.Request(two_phase.HandleNotice(0, 9, 3, 1)), (73, 0, 9, 3, 1)),
    (op.Request(two_phase.GetEpoch(), consistency=0), (74,)),
    (op.Request(two_phase.GetFinished(9), consistency=0), (75, 9)),
    (op.Request(Cut(Bound(b"a"), Bound(b""), 5), consistency=0), (76, b"a", b"", 5, 0, None)),
    (op.Request(pins.PinLease(7, Key(b"k"), Name(b"s"))), (80, 7, b"k", b"s")),
    (op.Request(pins.PutPinned(Key(b"k"), Value(b"v"), 7, 9, 0)), (81, b"k", b"v", 7, 9, 0, None)),
    (op.Request(pins.DeletePinned(7, 9)), (82, 7, 9, 0, 0)),
    (op.Request(RestoreLease(7, 9, 5)), (90, 7, 9, 5)),
    (op.Request(SkipIds(7)), (91, 7)),
    (op.Request(ReissueLeases()), (92,)),
    (set_zone(4, "eu-1a"), (93, 4, b"eu-1a")),
    (
        op.Request(pins.ListPinned(Bound(b"a"), Bound(b"b"), 7, 9), consistency=0),
        (83, b"a", b"b", 7, 9, None),
    ),
]
"""An example of every command. Logs on disk and clients in other languages rely on this format."""
