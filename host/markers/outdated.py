"""Explains the marker file of a node that is an outdated copy."""

from pathlib import Path


def describe_outdated(node: Path) -> str:
    """Return why the node is stopped, and what to do."""
    return (
        f"{node} is an outdated copy from when it was the only voter, and its cluster has gone on"
        " without it. Writes that the copy has accepted are not in that cluster. Check that the"
        " right volume is mounted. Otherwise, to rejoin, move"
        f" {node} away and start the node again. With kvorum.open, move all of {node.parent} away,"
        " and pass address, join and key. If the other nodes are lost, run `kvorum recover"
        f" {node.name}` instead, which loses all that the cluster has written since the copy"
    )
