"""Copies a child's exceptions to the parent, whose error tracker needs their types and frames.

Pickling would lose the traceback and the cause, fails for many exception classes, and could make
the parent import modules that only the child should load.
"""

import secrets
import sys
from contextlib import suppress
from functools import cache, reduce
from traceback import walk_tb
from types import TracebackType
from typing import Any, NamedTuple, Self

from .stacks import Frame

DEPTH_MAX = 30
"""How far causes and nested groups are followed."""

_SCALARS = str, bytes, int, float, bool, type(None)
_IDENTITY = "_kvorum_identity"
_TEXT = "_kvorum_text"
_GET_FRAME = compile("sys._getframe()", "", "eval")


class ClassName(NamedTuple):
    """Where a class is defined."""

    module: str
    qualified_name: str


class ErrorCopy(NamedTuple):
    """An exception as plain data."""

    identity: str  # the same in all copies of one exception
    classes: list[ClassName]  # its class, followed by the base classes
    text: str
    arguments: list[object]
    attributes: dict[str, object]
    frames: list[Frame]
    members: list[ErrorCopy]  # of an exception group
    earlier: ErrorCopy | None  # its cause, or else its context
    has_cause: bool

    @classmethod
    def of(cls, error: BaseException, path: tuple[int, ...] = ()) -> Self:
        """Copy an exception. `path` has the IDs of those that lead to it, which may be a cycle."""
        path = (*path, id(error))

        def may_follow(other: BaseException) -> bool:
            return id(other) not in path and len(path) < DEPTH_MAX

        earlier = error.__cause__ if error.__suppress_context__ else error.__context__
        members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
        # Unlike `args`, these include the file name of an OSError.
        arguments = _builtin_base(type(error)).__reduce__(error)[1]
        return cls(
            identity=vars(error).setdefault(_IDENTITY, secrets.token_hex(8)),
            classes=[ClassName(each.__module__, each.__qualname__) for each in type(error).__mro__],
            text=_text_of(error),
            arguments=[plain(each) for each in arguments],
            attributes={
                name: plain(value)
                for name, value in vars(error).items()
                if type(value) in _SCALARS or name == "__notes__"
            },
            frames=[Frame.of(frame, line) for frame, line in walk_tb(error.__traceback__)],
            members=[cls.of(each, path) for each in members if may_follow(each)],
            earlier=cls.of(earlier, path) if earlier is not None and may_follow(earlier) else None,
            has_cause=error.__cause__ is not None,
        )


class ErrorRebuilder:
    """Turns the copies from one child into exceptions.

    An exception that is logged and then raised again arrives twice. It becomes one object, because
    that is how error trackers recognize a duplicate.
    """

    def __init__(self) -> None:
        self._last: BaseException | None = None

    def rebuild(self, copy: ErrorCopy) -> BaseException:
        if self._last is None or vars(self._last).get(_IDENTITY) != copy.identity:
            self._last = _instantiate(copy)
        return _add_history(self._last, copy)


def plain(value: object, path: tuple[int, ...] = ()) -> object:
    """Return a value that the parent can certainly unpickle."""
    if type(value) in _SCALARS:
        return value
    if id(value) in path or len(path) >= DEPTH_MAX:
        return "..."
    path = (*path, id(value))
    if isinstance(value, dict):
        return {_text_of(key): plain(item, path) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [plain(item, path) for item in value]
    return _text_of(value)


def _text_of(value: object) -> str:
    try:
        return str.__str__(str(value))  # `str` alone may return an instance of a subclass
    except Exception:  # noqa: BLE001 - the application's `__str__`
        return f"<unprintable {type(value).__name__}>"


def _rebuild(copy: ErrorCopy) -> BaseException:
    return _add_history(_instantiate(copy), copy)


def _instantiate(copy: ErrorCopy) -> BaseException:
    """Use the exception's own class if that works, or else a stand-in with the same name."""
    name = copy.classes[0]
    arguments = copy.arguments
    if copy.members:
        arguments = [*arguments[:1], [_rebuild(each) for each in copy.members]]
    with suppress(Exception):
        return _create(_find_class(name), arguments, copy)
    for base in copy.classes:
        with suppress(Exception):
            return _create(_stand_in(name, _find_class(base)), arguments, copy)
    raise AssertionError("a stand-in for BaseException accepts any arguments")


def _create(kind: type, arguments: list[object], copy: ErrorCopy) -> BaseException:
    """Create an exception without its own constructor. Raise if the result is not usable."""
    base = _builtin_base(kind)
    error: BaseException = base.__new__(kind, *arguments)
    base.__init__(error, *arguments)
    hasattr(error, _TEXT)  # raises if a `__getattr__` needs state that was not copied
    error.__cause__ = None  # raises if the class is frozen
    vars(error).update(copy.attributes | {_TEXT: copy.text})
    if str(error) != copy.text:
        raise ValueError("its text depends on state that was not copied")
    return error


def _add_history(error: BaseException, copy: ErrorCopy) -> BaseException:
    vars(error).update(copy.attributes)  # it may have got notes since an earlier copy
    earlier = _rebuild(copy.earlier) if copy.earlier else None
    error.__cause__ = earlier if copy.has_cause else None
    error.__context__ = earlier
    error.__suppress_context__ = copy.has_cause
    return error.with_traceback(_traceback(copy.frames))


def _traceback(frames: list[Frame]) -> TracebackType | None:
    """Build a traceback. Python creates a frame only by running code, so run some for each."""
    traceback = None
    for file, line, function, module in reversed(frames):
        code = _GET_FRAME.replace(co_filename=file, co_name=function, co_firstlineno=max(line, 1))
        namespace = {"__name__": _in_parent(module), "sys": sys}
        frame = eval(code, namespace, {})  # noqa: S307 - our own code
        traceback = TracebackType(traceback, frame, tb_lasti=-1, tb_lineno=line)
    return traceback


@cache
def _stand_in(name: ClassName, base: type) -> type:
    namespace = {
        "__module__": _in_parent(name.module),
        "__qualname__": name.qualified_name,
        "__str__": lambda self: vars(self)[_TEXT],
    }
    _, _, short_name = name.qualified_name.rpartition(".")
    return type(short_name, (base,), namespace)


def _find_class(name: ClassName) -> Any:  # noqa: ANN401 - whatever has that name here
    return reduce(getattr, name.qualified_name.split("."), sys.modules[_in_parent(name.module)])


def _builtin_base(kind: type) -> Any:  # noqa: ANN401 - its methods are called for a subclass
    bases = (each for each in kind.__mro__ if issubclass(each, BaseException))
    return next(each for each in bases if each.__module__ == "builtins")


def _in_parent(module: str) -> str:
    return "__main__" if module == "__mp_main__" else module
