"""The list of all mutants."""

from tests.mutants import (
    clerk,
    defences,
    durability,
    elections,
    leases,
    liveness,
    membership,
    reads,
    regions,
    replication,
    slices,
    snapshots,
    transactions,
    wire,
)

MUTANTS = (
    *clerk.MUTANTS,
    *defences.MUTANTS,
    *durability.MUTANTS,
    *elections.MUTANTS,
    *replication.MUTANTS,
    *membership.MUTANTS,
    *leases.MUTANTS,
    *liveness.MUTANTS,
    *reads.MUTANTS,
    *regions.MUTANTS,
    *slices.MUTANTS,
    *snapshots.MUTANTS,
    *transactions.MUTANTS,
    *wire.MUTANTS,
)
