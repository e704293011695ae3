"""The audit files: escaping, rotation, crashes and full disks."""

import errno
import os
from unittest.mock import Mock

from kvorum.host import audit
from kvorum.host.audit import AuditLog, AuditReader, audit_files
from kvorum.host.logging import EventLog
from kvorum.kv.audit.auditor import Auditor
from kvorum.kv.audit.records import AuditRecord, actor_of
from kvorum.kv.containment import Containment, raise_again
from kvorum.kv.timers import Timers

BYTES_MAX = 4_096
FIRST, SECOND = (AuditRecord("operator", "", "user.add", {}, id=f"{n}.0.ab") for n in (1, 2))


def start(data, auditor=None):
    log = EventLog("node1", "error", "human")
    return AuditLog(data, "node1", BYTES_MAX, log, auditor or new_auditor())


def new_auditor(report=raise_again):
    return Auditor(Timers(), float, Containment(report))


def fail_without_space(*_: object) -> None:
    raise OSError(errno.ENOSPC, "full")


def ids(data):
    return [record["id"] for record in AuditReader(data).new_records() if record["id"]]


def test_a_name_cannot_forge_a_record_or_control_a_terminal(tmp_path, capsys):
    name = 'x" outcome=ok\n\r\x1b[2J\x7f\x85\u2028\u202e'.encode() + b"\xff" * 10**6
    start(tmp_path).write([AuditRecord(actor_of(name), "", "login", {}, "denied", attempts=1)])

    for output in (capsys.readouterr().err, audit_files(tmp_path)[0].read_text()):
        (line,) = output.splitlines()
        assert line.isascii() and line.isprintable() and len(line) < 1_000
        assert '"user:x\\" outcome=ok\\n' in line


def test_a_flood_neither_fills_the_disk_nor_rotates_changes_away(tmp_path):
    log, follower, followed = start(tmp_path), AuditReader(tmp_path), []
    log.write([FIRST])
    for number in range(300):
        log.write([AuditRecord(f"user:{number}", "", "login", {}, "denied", attempts=1)])
        if number % 10 == 9:
            followed += follower.new_records()

    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 3 * BYTES_MAX
    assert ids(tmp_path) == [FIRST.id]
    assert len(followed) == 301


def test_a_replay_after_a_crash_writes_only_the_record_that_was_torn(tmp_path):
    start(tmp_path).write([FIRST, SECOND])
    (file,) = audit_files(tmp_path)
    os.truncate(file, file.stat().st_size - 5)

    start(tmp_path).write([FIRST, SECOND])

    assert ids(tmp_path) == [FIRST.id, SECOND.id]
    assert file.read_text().count(FIRST.id) == 1


def test_a_record_waits_until_the_disk_has_space(tmp_path, monkeypatch):
    log = start(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", fail_without_space)
        log.write([FIRST])
    assert ids(tmp_path) == []

    log.write()
    assert ids(tmp_path) == [FIRST.id]


def test_the_records_that_do_not_fit_in_memory_are_counted_as_lost(tmp_path, monkeypatch):
    log = start(tmp_path, auditor := new_auditor())
    monkeypatch.setattr(audit, "UNWRITTEN_MAX", 1)
    with monkeypatch.context() as patch:
        patch.setattr(os, "write", fail_without_space)
        log.write([FIRST, SECOND])
    log.write()

    assert (ids(tmp_path), auditor.lost) == ([FIRST.id], 1)


def test_a_record_that_cannot_be_formatted_costs_no_other(tmp_path):
    auditor = new_auditor(report := Mock())

    start(tmp_path, auditor).write([FIRST._replace(details={"bug": object()}), SECOND])

    assert (ids(tmp_path), auditor.lost, report.call_count) == ([SECOND.id], 1, 1)
