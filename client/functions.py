"""Checks the functions that an application passes to the client.

Calling a coroutine function or a generator function runs none of its code, and raises no error.
Without these checks, its work would count as done.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from functools import partial


def is_coroutine_function(function: object) -> bool:
    """Return whether a callable is defined with `async def`.

    Any other callable may still return a coroutine, as `lambda job: send(job, server)` can.
    """
    return _is_kind(function, inspect.iscoroutinefunction)


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Like `inspect.signature`, but accept annotations whose names only a type checker imports."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def check_not_generator(function: object, role: str) -> None:
    """Raise TypeError for a generator function. The message calls it `role`."""
    kinds = inspect.isgeneratorfunction, inspect.isasyncgenfunction
    if any(_is_kind(function, kind) for kind in kinds):
        raise TypeError(f"{role} cannot be a generator function: {function!r}")


def check_blocking(function: object, role: str) -> None:
    """Raise TypeError for a generator function or a coroutine function."""
    check_not_generator(function, role)
    if is_coroutine_function(function):
        raise TypeError(f"{role} is not awaited, so define it without `async`: {function!r}")


def check_has_run(result: object, role: str) -> None:
    """Raise TypeError if a function has returned a coroutine, which nobody will await."""
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(
            f"{role} returned the coroutine {result.__qualname__}(), which has not run;"
            " await it with an AsyncClerk, or define it without `async`"
        )


def _is_kind(function: object, test: Callable[[object], bool]) -> bool:
    while isinstance(function, partial):
        function = function.func
    return test(function) or test(type(function).__call__)
