"""The shape of the public API: generated twins, signatures, help, reprs and static types."""

import asyncio
import inspect
import pydoc
import re
from collections.abc import Callable
from typing import Any

import pytest

import kvorum
from kvorum import AsyncClerk, Clerk, op
from tests import ROOT
from tools import surface, unasync

TWINS = ["Admin", "Clerk", "Pipeline", "Transaction"]

NOT_COROUTINES = {"as_user", "close", "lease", "pipeline", "scan", "space", "submit"}
NOT_COROUTINES |= {"transaction", "watch", "with_codec", "cache", "election", "lock", "semaphore"}


def public_methods(cls: type) -> dict[str, Callable[..., object]]:
    methods = inspect.getmembers(cls, inspect.isfunction)
    return {name: method for name, method in methods if not name.startswith("_")}


def parameters(method: Callable[..., object]) -> list[tuple[object, ...]]:
    declared = inspect.signature(method).parameters.values()
    # An event loop does not survive a fork, so only the blocking `each` has `in_children`.
    return [(p.name, p.kind, p.default) for p in declared if p.name != "in_children"]


def test_the_stable_api_is_as_recorded():
    """If the change is intended, run `make generate` and edit the changelog."""
    assert surface.describe().splitlines() == surface.RECORD.read_text().splitlines()


def test_op_has_no_unlisted_names():
    names = {name for name, value in vars(op).items() if not inspect.ismodule(value)}
    assert {name for name in names if not name.startswith("_")} == set(op.__all__)


@pytest.mark.slow
@pytest.mark.parametrize("source", unasync.TWINS)
def test_generated_modules_are_up_to_date(source):
    """If this fails, run `make generate`."""
    assert (ROOT / unasync.TWINS[source]).read_text() == unasync.generate(source)


@pytest.mark.parametrize("name", [*TWINS, "Lease", "Watch"])
def test_blocking_and_async_classes_have_the_same_documented_methods(name):
    blocking, asynchronous = (public_methods(getattr(kvorum, n)) for n in (name, f"Async{name}"))
    asynchronous.pop("aclose", None)

    assert blocking.keys() == asynchronous.keys()
    for method in blocking:
        assert parameters(blocking[method]) == parameters(asynchronous[method]), method
        assert blocking[method].__doc__ and asynchronous[method].__doc__, method


def test_async_methods_are_coroutines():
    methods = public_methods(AsyncClerk).items()
    plain = {name for name, method in methods if not inspect.iscoroutinefunction(method)}
    assert plain == NOT_COROUTINES


async def test_create_task_and_task_groups_accept_async_methods(cluster):
    clerk = AsyncClerk(cluster.endpoints, timeout=30)
    await asyncio.create_task(clerk.put("task", "1"))
    async with asyncio.TaskGroup() as group:
        value, lease = group.create_task(clerk.get("task")), group.create_task(clerk.lease(30))
    assert value.result() == b"1" and await lease.result().revoke()
    async with clerk.lease(30) as held:
        assert not held.is_lost
    assert held.is_lost
    await clerk.aclose()
    with pytest.raises(kvorum.ClerkClosed):
        await clerk.get("task")


@pytest.mark.parametrize("name", kvorum.__all__)
def test_help_works_for_every_public_name(name):
    assert pydoc.render_doc(getattr(kvorum, name))


def test_help_shows_real_signatures():
    text = pydoc.plain(pydoc.render_doc(Clerk)).replace("\n |", " ")
    assert re.search(r"put\(\s*self,\s*key: .*?,\s*\*,\s*ttl: ", text, re.DOTALL)
    assert "await" not in text and "**kwargs" not in text.partition("Generic")[0]


def test_options_are_keyword_only(clerk):
    with pytest.raises(TypeError, match="positional"):
        clerk.put("k", "v", 60)
    for cls in (Clerk, AsyncClerk):
        for name, method in public_methods(cls).items():
            timeout = inspect.signature(method).parameters.get("timeout")
            assert timeout is None or timeout.kind is timeout.KEYWORD_ONLY, name


def test_public_objects_have_useful_reprs(clerk):
    endpoint = clerk.target.endpoints[0]
    with clerk.lease(30) as lease, clerk.watch("p/") as watch:
        assert repr(lease) == f"<Lease id={lease.id} ttl=30 held>"
        assert repr(watch) == f"<Watch [b'p/', b'p0') revision={watch.revision}>"
    assert repr(clerk.space("s").with_codec("json")) == f"<Clerk kvorum://{endpoint}/s codec=json>"
    assert repr(clerk.admin) == f"<Admin {endpoint}>"
    assert repr(op.delete("k")) == "<Request Delete(key=b'k', space=None)>"
    for instance in (clerk.transaction(), clerk.pipeline(), clerk.codec, AsyncClerk(endpoint)):
        assert " at 0x" not in repr(instance)


@pytest.mark.parametrize("cls", [Clerk, AsyncClerk])
def test_a_method_of_another_library_names_the_right_call(cls):
    with pytest.raises(AttributeError, match=re.escape("use put(key, value, ttl=seconds)")):
        cls().set("k", "v", ex=60)
    with pytest.raises(AttributeError, match=r"has no attribute 'no_such_method'$"):
        cls().no_such_method()


def test_in_checks_for_a_key_unless_it_would_block_an_event_loop(clerk):
    clerk.put("contained", "")
    assert "contained" in clerk and "not contained" not in clerk
    with pytest.raises(TypeError):
        assert "contained" in AsyncClerk()  # type: ignore[operator]


def test_result_of_a_conditional_write_is_false_if_it_has_failed(clerk):
    requests: list[op.Request[Any]] = [
        op.txn([op.missing("once")], [op.put("once", "1")], [op.get("once")]),
        op.create("once", "1"),
        op.compare_and_set("once", None, "1"),
    ]
    for request in requests:
        for variant in request, op.with_revision(request):
            clerk.delete("once")
            assert clerk.call(variant)
            assert not clerk.call(variant)
