"""Compares an existing space with a request to create it."""

from collections.abc import Iterable

from ..kv.clerk.op import Request, SpaceInfo
from ..kv.commands.regions import CreateShardedSpace
from ..kv.commands.spaces import CreateSpace
from ..messages.meta import DEFAULT_SPACE
from .errors import InvalidRequest


def check_same_options(request: Request[bool], spaces: Iterable[SpaceInfo]) -> None:
    """Raise `InvalidRequest` if the space that `request` creates is listed with other options."""
    command = request.command
    assert isinstance(command, CreateSpace | CreateShardedSpace)
    name = command.name.decode(errors="replace")
    space = next((each for each in spaces if each.name == name), None)
    if space is None:
        return
    value_bytes_max = min(command.value_bytes_max, DEFAULT_SPACE.value_bytes_max)
    options: dict[str, tuple[object, object]] = {
        "sharded": (space.sharded, isinstance(command, CreateShardedSpace)),
        "history": (space.history, command.history),
        "value_bytes_max": (space.value_bytes_max, value_bytes_max),
    }
    if space.sharded and isinstance(command, CreateShardedSpace):
        options["shard_separator"] = space.shard_separator, command.separator
        options["replicas"] = space.replicas, command.replicas
        options["splittable"] = bool(space.splittable), bool(command.splittable)
    differences = [
        f"{option} is {actual!r}, not {wanted!r}"
        for option, (actual, wanted) in options.items()
        if actual != wanted
    ]
    if differences:
        raise InvalidRequest(
            f"space {name} already exists with different options ({'; '.join(differences)}):"
            " pass the same options, or choose another name"
        )
