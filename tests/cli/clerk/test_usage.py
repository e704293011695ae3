"""`clerk du`."""

import json
import tracemalloc

import pytest

from kvorum import Clerk, op
from kvorum.cli.output import ExitCode


def test_keys_are_grouped_up_to_a_slash_and_listed_by_size(run, clerk):
    for key in "du/a", "du/a-b", "du/a/b", "du/a/c/d", "du/a/c/e", "du0":
        clerk.put(key, "..")

    assert run("du", "du/")[1] == b"28\t3\tdu/a/\n8\t1\tdu/a-b\n6\t1\tdu/a\n42\t5\ttotal\n"
    assert run("du", "du/", "--limit", "0") == run("du", "du/")
    assert run("du", "du/", "--depth", "2", "--limit", "1")[1] == b"20\t2\tdu/a/c/\n42\t5\ttotal\n"
    assert run("du", "du/none") == (ExitCode.OK, b"0\t0\ttotal\n", b"")
    assert run("du", "--depth", "0")[0] == run("du", "--limit", "-1")[0] == ExitCode.INVALID


def test_a_colon_ends_a_prefix_like_a_slash(run, clerk):
    for key in "id:a", "id:a/b:1", "id:a/b:2", "id:a:1", "id:a:2/b":
        clerk.put(key, "")

    assert run("du", "id")[1] == b"34\t5\tid:\n34\t5\ttotal\n"
    assert run("du", "id:")[1] == b"16\t2\tid:a/\n14\t2\tid:a:\n4\t1\tid:a\n34\t5\ttotal\n"
    assert run("du", "id", "--depth", "3")[1].startswith(b"16\t2\tid:a/b:\n8\t1\tid:a:2/\n")


def test_a_binary_prefix_is_encoded_in_json_and_escaped_on_a_terminal(run, clerk, monkeypatch):
    clerk.put(b"raw\xff/k", bytes(2_042))

    counts = {"keys": 1, "bytes": 2_048}
    prefixes = [{"prefix_base64": "cmF3/y8=", **counts}]
    assert json.loads(run("du", "raw", "--json")[1]) == {"prefixes": prefixes, **counts}
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    assert run("du", "raw")[1].splitlines()[1].split() == [b"2.0", b"KiB", b"1", rb"raw\xff/"]


def test_a_compaction_between_pages_does_not_stop_the_scan(run, clerk, monkeypatch):
    clerk.batch(op.put(f"busy/{number:04}", "") for number in range(1_500))
    call = Clerk.call

    def compact_and_call(self, request):
        call(clerk, op.admin.compact(clerk.put("other", "")))
        return call(self, request)

    monkeypatch.setattr(Clerk, "call", compact_and_call)
    assert run("du", "busy")[1] == b"13500\t1500\tbusy/\n13500\t1500\ttotal\n"


@pytest.mark.slow
def test_memory_does_not_grow_with_the_number_of_prefixes(run, clerk):
    clerk.batch(op.put(f"many/{number:0500}/k", "") for number in range(30_000))
    run("du", "many/none")  # imports the command

    tracemalloc.start()
    try:
        lines = run("du", "many/")[1].splitlines()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert (len(lines), lines[-1]) == (21, b"15210000\t30000\ttotal")
    assert peak < 7_000_000
