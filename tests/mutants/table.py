"""The list of all mutants."""

from tests.mutants import (
    durability,
    elections,
    membership,
    reads,
    replication,
    slices,
    snapshots,
    wire,
)

MUTANTS = (
    *durability.MUTANTS,
    *elections.MUTANTS,
    *replication.MUTANTS,
    *membership.MUTANTS,
    *reads.MUTANTS,
    *slices.MUTANTS,
    *snapshots.MUTANTS,
    *wire.MUTANTS,
)
