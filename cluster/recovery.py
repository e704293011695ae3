"""Make a new cluster from the data of one node, when the majority has lost its data for good."""

import shutil
from contextlib import closing
from pathlib import Path

from ..actors.host.members_file import KnownMembers, read_members_file, write_members_file
from ..actors.log_writer import GROUP
from ..actors.net.keys import make_key, read_key
from ..actors.net.member_key import make_member_key
from ..config import ConfigError
from ..kv.commands import encode
from ..kv.commands.compact import RaiseRevision
from ..kv.commands.members import set_member
from ..kv.server.flush import load_machine
from ..kv.state.machine import FIRST_LEVEL, StateMachine
from ..kv.state.sessions import SESSION_IDLE_MS
from ..messages.access import OPERATOR
from ..messages.codec import INTEGER_MAX, encode_membership
from ..messages.hello import LifeStage, node_of, server_of
from ..messages.history import CorruptRecord
from ..messages.payload import (
    Payload,
    SessionOpen,
    UnsupportedFeatureLevel,
    UserExecution,
    encode_payload,
)
from ..messages.peer import COMMAND, MEMBERSHIP, Entry, Membership
from ..raft.membership import memberships_in
from ..storage.boot import Booted, load_saved
from ..storage.environment import (
    REBUILD,
    DiskFailed,
    Identity,
    Opened,
    OutOfSpace,
    ReadFailed,
    StorageRefused,
    copy_node,
    open_node,
    sync_directory,
)
from ..storage.log import LogStore
from ..storage.state import StateStore

REVISIONS_SKIPPED = 10**9
"""The lost nodes may have made revisions that this one does not know, and clients saw them."""

INSTEAD = "rescue another node, or restore a backup"

SESSION = 1
"""Any number: the session of the one write that a rescue makes."""


def copy_as_new_cluster(data: Path, name: str, node: int, into: Path | None) -> tuple[int, int]:
    """Copy a node's data into a new data directory, where it alone is a cluster with a new id.

    Returns index and term of the last entry in its log. Without `into` that is all.
    """
    key = read_key(data)
    try:
        opened = open_node(data / name, Identity(key.cluster, node), make_member_key)
        with closing(opened):
            stage = opened.member.life.stage
            if stage is LifeStage.WAITING or (end := _end_of(_saved(opened))) == (0, 0):
                raise ConfigError(f"{name} has no data in {data}")
            if into is not None:
                _copy(opened, name, node, into, read_members_file(data))
            return end
    except (StorageRefused, OutOfSpace, DiskFailed, UnsupportedFeatureLevel) as error:
        raise ConfigError(str(error).replace(REBUILD, INSTEAD)) from None
    except (CorruptRecord, ReadFailed) as error:
        raise ConfigError(
            f"{data / name} cannot be copied: {error}. If it is damaged, {INSTEAD}"
        ) from None


def _saved(opened: Opened) -> Booted:
    return load_saved(LogStore(opened.log), StateStore(opened.state), GROUP)


def _end_of(saved: Booted) -> tuple[int, int]:
    """Index and term of the last entry."""
    _, base, entries, _ = saved
    term = entries[-1].term if entries else base.last_included_term
    return base.last_included_index + len(entries), term


def _copy(opened: Opened, name: str, node: int, into: Path, known: KnownMembers) -> None:
    """Copy it under another name first, so that half a copy is never started.

    The new name is durable at the end: else a power cut could hide what the new cluster wrote.
    """
    unfinished = into.with_name(f"{into.name}.part")
    if unfinished.exists():  # it may be anything: only its owner can tell
        raise ConfigError(f"{unfinished} is left of an interrupted rescue: remove it")
    unfinished.mkdir(mode=0o700, parents=True)
    try:
        identity = Identity(make_key(unfinished).cluster, node)
        write_members_file(unfinished, known._replace(cluster_id=identity.cluster))
        copy_node(opened, unfinished / name, identity, make_member_key)
        with closing(open_node(unfinished / name, identity)) as copy:
            _begin_anew(copy, server_of(node, copy.member.life))
    except BaseException:
        shutil.rmtree(unfinished)
        raise
    sync_directory(unfinished)
    unfinished.rename(into)
    sync_directory(into.parent)


def _begin_anew(copy: Opened, server: int) -> None:
    """All of the log is committed now, and this server alone may vote.

    The others stay as learners that never answer, so that their nodes may join again. An hour
    passes, which ends the sessions: their clerks may have had answers to writes that are lost.
    """
    log, state = LogStore(copy.log), StateStore(copy.state)
    saved = load_saved(log, state, GROUP)
    hard_state, base, entries, _ = saved
    _, members = memberships_in(base, entries)[-1]
    learners = tuple(sorted(at for at in members.servers() if node_of(at) != node_of(server)))
    alone = Membership((server,), learners=learners)
    write = _first_write(state, saved, node_of(server))
    payload = Payload(
        FIRST_LEVEL, SESSION_IDLE_MS + 1, 0, (SessionOpen(SESSION, INTEGER_MAX), write)
    )
    term, (last_index, _) = hard_state.current_term, _end_of(saved)
    added = (
        Entry(term, MEMBERSHIP, encode_membership(alone)),
        Entry(term, COMMAND, encode_payload(payload)),
    )
    committed = hard_state._replace(commit_index=last_index + len(added))
    log.write(GROUP, committed, None, last_index + 1, added)


def _first_write(state: StateStore, saved: Booted, node: int) -> UserExecution:
    """Raise the revision, and let a learner vote; as the operator, since access may be limited.

    The log is applied in memory first: a restore or a rescue in it may have raised the revision.
    """
    machine = load_machine(StateMachine, state, saved.base)
    for entry in saved.entries[machine.applied_index - saved.base.last_included_index :]:
        machine.apply(machine.applied_index + 1, entry)
    operations = [encode(RaiseRevision(machine.revision + REVISIONS_SKIPPED))]
    if wanted := machine.members.get(node):
        operations.append(encode(set_member(node, wanted.name, wanted.client, wanted.peer).command))
    return UserExecution(OPERATOR, SESSION, 1, 1, tuple(operations))
