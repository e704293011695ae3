"""Creates and drops spaces. The methods of `Clerk` document the arguments and errors."""

from collections.abc import Iterable

from ..kv.clerk import op
from ..kv.clerk.op import Request, SpaceInfo, Text
from ..kv.clerk.op.admin import list_regions
from ..kv.clerk.op.values import Duration, to_seconds
from ..kv.commands.regions import CreateShardedSpace
from ..kv.commands.spaces import CreateSpace
from ..messages.meta import DEFAULT_SPACE
from ..platforms.clocks import monotonic
from .errors import InvalidRequest, OutcomeUnknown
from .procedures import POLL_S, ClientProcedure, Sleep, after_acceptance, call, current_transport


def create_space(request: Request[bool]) -> ClientProcedure[bool]:
    is_created = yield from call(request)
    if not is_created:
        spaces = yield from call(op.spaces(timeout=request.timeout))
        check_same_options(request, spaces)
    return is_created


def drop_space(name: Text, timeout: Duration | None) -> ClientProcedure[bool]:
    existed = yield from call(op.drop_space(name, timeout=timeout))
    listing = list_regions(name, timeout=timeout)
    transport = yield from current_transport()
    seconds = transport.timeout if timeout is None else to_seconds(timeout, "timeout")
    deadline = monotonic() + seconds
    while True:
        with after_acceptance("the drop", "see `kvorum region list`"):
            listed = yield from call(listing)
        if not any(space.is_dropping for space in listed.spaces):
            return existed
        if monotonic() >= deadline:
            raise OutcomeUnknown("the space is still being dropped; see `kvorum region list`")
        yield Sleep(POLL_S)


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
