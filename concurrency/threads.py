"""The threads of the blocking client, which are greenlets once gevent has patched `threading`.

`gunicorn --preload -k gevent` patches a worker after the application has used its clerk, so nothing
here is chosen at import. Locks and queues work only in the *domain* that created them: a process,
or under gevent one of its native threads.
"""

import _thread
import atexit
import gc
import queue
import select
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar, copy_context
from functools import partial
from importlib import import_module
from types import BuiltinFunctionType
from typing import Any

from .forks import Process, after_fork, current_process

Domain = tuple[Process, int]
"""A process, and under gevent a native thread ID."""

FREEZE_S = 1.0
"""How long an exiting process waits for each thread that was started before gevent's patch."""

_native_threads = set[int]()
_started_in = ContextVar[Process | None]("kvorum_process", default=None)

after_fork(_native_threads.clear)
after_fork(lambda: _started_in.set(None))


def is_green() -> bool:
    """Return whether new threads are greenlets."""
    return type(threading.get_ident) is not BuiltinFunctionType


def current_domain() -> Domain:
    """Return the caller's domain, after `park_if_forked`."""
    if type(threading.get_ident) is BuiltinFunctionType:
        return current_process(), 0
    park_if_forked()
    return current_process(), threading.get_native_id()


def park_if_forked() -> None:
    """Block forever if the caller is a background greenlet that has survived a fork.

    Unlike a thread, a greenlet continues in the child, where it would repeat its parent's work.
    """
    process = _started_in.get()
    if process and not process.is_current:
        threading.Event().wait()


def start_thread(function: Callable[[], object], name: str) -> None:
    """Run a function on a new daemon thread, which does not continue in a forked child.

    Raises:
        RuntimeError: The process cannot start a thread.
    """
    _check_can_start(name)

    def start() -> None:
        threading.Thread(target=run, name=name, daemon=True).start()

    def run() -> None:
        _started_in.set(process)
        park_if_forked()
        ident = _native(_thread, "get_ident")()
        if is_native:
            _native_threads.add(ident)
        try:
            function()
        except (KeyboardInterrupt, SystemExit) as error:
            if is_native:
                raise
            # A signal handler runs in whichever greenlet is current. gevent would pass its exit on
            # to the main greenlet, but `threading` would swallow it first.
            sys.modules["gevent"].get_hub().handle_system_error(type(error), error)
        finally:
            if is_native and is_green():
                _freeze()  # gevent cannot end a thread that it has not started
            elif is_native:
                _native_threads.discard(ident)
            else:
                park_if_forked()  # `threading` has forgotten this thread, so it cannot end

    process = current_process()
    is_native = not is_green()
    start_in_context = partial(copy_context().run, start)  # Sentry copies its scope from that
    if _started_in.get():  # one of our own threads, which run no signal handlers
        start()
    elif is_native:
        _call_uninterrupted(start_in_context)
    else:  # `Thread.start` switches greenlets, which must not run between `fork` and `exec`
        sys.modules["gevent"].spawn(start_in_context)


def _check_can_start(name: str) -> None:
    if sys.is_finalizing():
        raise RuntimeError(f"cannot start the thread {name}, because Python is exiting")
    if is_green() and "gevent.monkey" not in sys.modules:
        raise RuntimeError(
            "`threading` has been patched in a way that Kvorum does not support;"
            " use gevent.monkey.patch_all(), or no patch"
        )
    check_uwsgi_allows_threads()


def check_uwsgi_allows_threads() -> None:
    """Raise RuntimeError if uWSGI runs no threads, or is going to fork this process.

    uWSGI forks without taking the GIL, so a worker hangs if another thread held it. To reload, the
    master closes all descriptors, which makes libzmq's threads abort it.

    `start_thread` checks this. Call it before starting a thread without `start_thread`, and before
    starting a child process that needs a thread to monitor it.
    """
    uwsgi: Any = sys.modules.get("uwsgi")
    if type(getattr(uwsgi, "masterpid", None)) is not BuiltinFunctionType:
        return  # a directory or a stub may be imported under that name

    if master_pid := uwsgi.masterpid():
        will_fork = master_pid == current_process().pid
    else:  # the first process loads the application, forks the others, and becomes worker 1
        will_fork = uwsgi.worker_id() == 0 and uwsgi.numproc > 1
    if will_fork or not uwsgi.has_threads:
        problem = "is going to fork this process" if will_fork else "runs no threads"
        # Advising `lazy-apps` needlessly would do harm: uWSGI then calls no `@postfork` function.
        options = ["`lazy-apps = true`"] if will_fork else []
        if not uwsgi.has_threads:
            options.append("`enable-threads = true`")
        raise RuntimeError(
            f"Kvorum cannot start its threads, because uWSGI {problem};"
            f" set {' and '.join(options)} in uWSGI's configuration"
        )


def _call_uninterrupted(start: Callable[[], None]) -> None:
    """Call `Thread.start` on a short-lived thread, which can itself be started in one step.

    That method takes a lock that the new thread needs, so no signal handler may interrupt it.
    """

    def run() -> None:
        try:
            start()
        except RuntimeError as error:
            errors.append(error)
        finally:
            finished.release()

    errors: list[RuntimeError] = []
    finished = _native(_thread, "allocate_lock")()
    finished.acquire()
    _native(_thread, "start_new_thread")(run, ())
    finished.acquire()
    if errors:
        raise errors[0]


def new_poll() -> select.poll:
    """Return a poll object that blocks only the calling thread."""
    create_poll = import_module("gevent.select").poll if is_green() else _native(select, "poll")
    poll: select.poll = create_poll()
    return poll


def new_wakeups() -> queue.SimpleQueue[None]:
    """Return a queue that blocks only the calling thread, and that any thread may put into.

    A finalizer must do so through `for_finalizer`.
    """
    name = "_PySimpleQueue" if is_green() else "SimpleQueue"  # the former uses the patched locks
    wakeups: queue.SimpleQueue[None] = _native(queue, name)()
    return wakeups


def for_finalizer(function: Callable[[], None]) -> Callable[[], None]:
    """Wrap a function that puts into the caller's queues, so that a finalizer can call it.

    Under gevent, a queue from `new_wakeups` has a lock that is not reentrant. A finalizer that runs
    while its greenlet holds that lock would wait for ever, and Python would never collect garbage
    again. The wrapper therefore leaves the call to a new greenlet in this domain.
    """
    if not (is_green() and "gevent.monkey" in sys.modules):
        return function
    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()  # the finalizer may run on a native thread that runs no greenlets

    def call_soon() -> None:
        if hub.loop is not None:  # otherwise this domain has ended
            hub.loop.run_callback_threadsafe(gevent.spawn, function)

    return call_soon


def wait_for_wakeup[T](wakeups: queue.SimpleQueue[T], timeout: float | None) -> T | None:
    """Take one item from a queue, or return None after `timeout` seconds."""
    item = None
    with suppress(queue.Empty):
        item = wakeups.get(timeout=timeout)
    park_if_forked()
    return item


@atexit.register
def _freeze_native_threads() -> None:
    """Stop the threads from before a patch: greenlet crashes if they wake up during shutdown.

    Workers of `gunicorn --preload -k gevent` need this. gevent keeps no list of its hubs.
    """
    if _native_threads and is_green():
        hub_type = sys.modules["gevent.hub"].Hub
        frozen = _native(queue, "SimpleQueue")()
        others = _native_threads - {_native(_thread, "get_ident")()}
        for hub in gc.get_objects():
            if type(hub) is hub_type and hub.thread_ident in others:
                hub.loop.run_callback_threadsafe(_freeze, frozen)
                with suppress(queue.Empty):
                    frozen.get(timeout=FREEZE_S)


def _freeze(frozen: queue.SimpleQueue[None] | None = None) -> None:
    _native_threads.discard(_native(_thread, "get_ident")())
    if frozen is not None:
        frozen.put(None)
    _native(queue, "SimpleQueue")().get()


def _native(module: Any, name: str) -> Any:  # noqa: ANN401 - any module and attribute
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original(module.__name__, name) if monkey else getattr(module, name)
