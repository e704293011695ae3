"""Why a change of the members could leave the cluster without a majority; --force overrules it."""

from ..config import NodeAddress
from .members import PresentMembers


def of_another_voter(present: PresentMembers, node: NodeAddress) -> str:
    """One more voter raises the majority: the others should reach it if the new one fails.

    A single node cannot, and must be allowed to grow.
    """
    voters = present.voters - {node.node_id}
    answering = voters & present.taking_part
    if len(voters) <= 1 or 2 * len(answering) > len(voters) + 1:
        return ""
    return (
        f"only {len(answering)} of {len(voters)} voters answer: if {node.name} voted too, and then"
        " failed, nobody could write. Start the others first, remove those that are lost, or say"
        f" --force to let {node.name} vote anyway"
    )


def of_removal(present: PresentMembers, number: int, name: str) -> str:
    """The risk of a removal: a majority of the remaining voters must answer."""
    rest = present.voters - {number}
    answering = rest & present.taking_part
    if number not in present.voters or 2 * len(answering) > len(rest):
        return ""
    return (
        f"without {name} only {len(answering)} of {len(rest)} voters answer, which is no majority:"
        " start the others first, or say --force to remove it as soon as they are one"
    )


def of_restart(present: PresentMembers, number: int, name: str) -> str:
    """While a node is away the others must be a majority of all."""
    voters = present.voters
    answering = voters & present.taking_part - {number}
    if number not in voters or 2 * len(answering) > len(voters):
        return ""
    if len(answering) == len(voters) - 1:
        return (
            f"the cluster cannot do without {name}, as only {len(voters)} of its nodes vote: say"
            " --force to let clients wait meanwhile"
        )
    return (
        f"while {name} restarts only {len(answering)} of {len(voters)} voters answer, which is no"
        " majority: start the others first, or say --force to let clients wait meanwhile"
    )


def of_rebuild(present: PresentMembers, number: int, name: str) -> str:
    """Only a majority of the others can let an empty node vote again."""
    return of_restart(present, number, name) and (
        f"too few voters answer to go on without {name}, and if the others do not come back with"
        " their data, the majority is lost for good: start them first, or say --force to risk that"
    )
