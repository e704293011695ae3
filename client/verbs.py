"""Every operation as a method of every clerk, from its one definition in kv/commands.

A Clerk returns what the operation returns, an AsyncClerk an awaitable of it, a Pipeline a Waiter,
and Clerk.futures a Future. Signature, help and types are those of the operation's function.
"""

import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, ParamSpec, Protocol, TypeVar, overload

from ..kv.client import op
from ..kv.client.op import Item, Request

if TYPE_CHECKING:
    import asyncio
    from concurrent import futures

    from ..actors.clerk.threaded import Waiter
    from .async_clerk import AsyncClerk
    from .clerk import Clerk, Futures, Pipeline

P = ParamSpec("P")
T = TypeVar("T")
Result_co = TypeVar("Result_co", covariant=True)
Before_co = TypeVar("Before_co", covariant=True)


class Caller(Protocol):
    """A clerk, as its methods see it."""

    def call(self, request: Request[Any]) -> object:
        """Do what is requested."""


class Verb(Generic[P, T]):
    """A method whose result depends on the clerk that it is called on."""

    def __init__(self, request: Callable[P, Request[T]]) -> None:
        self.request = request

    @overload
    def __get__(self, clerk: "Clerk", owner: object) -> Callable[P, T]: ...
    @overload
    def __get__(self, clerk: "AsyncClerk", owner: object) -> "Callable[P, asyncio.Future[T]]": ...
    @overload
    def __get__(self, clerk: "Pipeline", owner: object) -> "Callable[P, Waiter[T]]": ...
    @overload
    def __get__(self, clerk: "Futures", owner: object) -> "Callable[P, futures.Future[T]]": ...
    def __get__(self, clerk: Any, owner: object) -> Any:
        """For type checkers: each class of clerks replaces this by a plain method."""
        raise NotImplementedError


class WriteMethod(Protocol[P, Result_co, Before_co]):
    """A method that returns, with previous=True, the item that it found, or None.

    A ParamSpec takes no further keyword (PEP 612): type checkers know what each form returns, but
    check the other arguments only without `previous`.
    """

    @overload
    def __call__(self, *given: object, previous: Literal[True], **named: object) -> Before_co: ...
    @overload
    def __call__(self, *given: P.args, **named: P.kwargs) -> Result_co: ...


class WriteVerb(Verb[P, T]):
    """A change of one key; callers may ask for what was there before."""

    @overload
    def __get__(self, clerk: "Clerk", owner: object) -> WriteMethod[P, T, Item | None]: ...
    @overload
    def __get__(
        self, clerk: "AsyncClerk", owner: object
    ) -> "WriteMethod[P, asyncio.Future[T], asyncio.Future[Item | None]]": ...
    @overload
    def __get__(
        self, clerk: "Pipeline", owner: object
    ) -> "WriteMethod[P, Waiter[T], Waiter[Item | None]]": ...
    @overload
    def __get__(
        self, clerk: "Futures", owner: object
    ) -> "WriteMethod[P, futures.Future[T], futures.Future[Item | None]]": ...
    def __get__(self, clerk: Any, owner: object) -> Any:
        """As that of Verb."""
        raise NotImplementedError


class Verbs:
    """What all clerks can be asked for."""

    put = WriteVerb(op.put)
    append = WriteVerb(op.append)
    increment = WriteVerb(op.increment)
    delete = WriteVerb(op.delete)
    delete_range = Verb(op.delete_range)
    create = Verb(op.create)
    compare_and_set = Verb(op.compare_and_set)
    txn = Verb(op.txn)
    get = Verb(op.get)
    lookup = Verb(op.lookup)
    page = Verb(op.page)
    sort = Verb(op.sort)
    compact = Verb(op.compact)
    changes = Verb(op.changes)
    grant = Verb(op.grant)
    keep_alive = Verb(op.keep_alive)
    revoke = Verb(op.revoke)
    attach = Verb(op.attach)
    time_to_live = Verb(op.time_to_live)
    leases = Verb(op.leases)
    create_space = Verb(op.create_space)
    drop_space = Verb(op.drop_space)
    spaces = Verb(op.spaces)
    set_member = Verb(op.set_member)
    set_learner = Verb(op.set_learner)
    remove_member = Verb(op.remove_member)
    lead = Verb(op.lead)

    def __init_subclass__(cls) -> None:
        """Plain methods cost a caller less than looking up a Verb for each call."""
        for name, found in VERBS.items():
            setattr(cls, name, _method(name, found))


VERBS: dict[str, Verb[..., Any]] = {
    name: found for name, found in vars(Verbs).items() if isinstance(found, Verb)
}
"""By name; the command line has the same."""


def _method(name: str, verb: Verb[..., Any]) -> Callable[..., Any]:
    """Hand the request to the clerk's `call`."""
    request = verb.request

    def method(clerk: Caller, *given: object, **named: object) -> object:
        return clerk.call(request(*given, **named))

    def write_method(
        clerk: Caller, *given: object, previous: bool = False, **named: object
    ) -> object:
        made = request(*given, **named)
        return clerk.call(op.previous(made) if previous else made)

    signature = inspect.signature(request)
    itself = inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)
    parameters = [itself, *signature.parameters.values()]
    found: Callable[..., object] = method
    if isinstance(verb, WriteVerb):
        found = write_method
        parameters.append(inspect.signature(write_method).parameters["previous"])
    found.__name__ = found.__qualname__ = name
    found.__doc__ = request.__doc__
    found.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
    return found
