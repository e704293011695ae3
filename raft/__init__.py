"""The Raft consensus core: a pure function of what happened; no socket, disk, clock or chance.

Read core.py first: it is the table of contents. Imports point down this list:
driver/, core, ready, election, replication, snapshot, roles, transfer, reads, membership,
invariants, state/record, state/progress, state/log, state/quorum.
"""
