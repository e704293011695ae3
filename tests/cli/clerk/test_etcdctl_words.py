"""`clerk` takes the arguments that users of etcdctl type."""

import pytest

from kvorum.cli.clerk.output import DONE, NOT_APPLIED, USAGE


@pytest.fixture
def keys(clerk):
    """A space with the keys b, a and c, created in this order."""
    clerk.create_space("etcdctl")
    space = clerk.space("etcdctl")
    for key in "bac":
        space.put(key, key.upper())
    yield space
    clerk.drop_space("etcdctl")


@pytest.mark.parametrize(
    ("words", "printed", "left"),
    [
        ("get a --limit 0 c --consistency=s", b"a\tA\nb\tB\n", 3),
        ("get b --from-key --count-only", b"2\n", 3),
        ("get a d --sort-by=CREATE --order=DESCEND --print-value-only", b"C\nA\nB\n", 3),
        ("get a --keys-only", b"a\n", 3),
        ("del a c", b"2\n", 1),
        ("del c a", b"0\n", 3),
        ("del b --from-key --prev-kv", b"2\nb\tB\nc\tC\n", 1),
    ],
)
def test_get_and_del_take_ranges(run, keys, words, printed, left):
    """END does not belong to the range."""
    assert run("--space", "etcdctl", *words.split()) == (DONE, printed, b"")
    assert keys.count() == left


def test_a_transaction_takes_the_same_ranges(run, keys, stdin):
    """Its reads see its deletions."""
    stdin(b"\ndel a b --prev-kv\nget a c\n")
    assert run("--space", "etcdctl", "txn") == (DONE, b"SUCCESS\n1\na\tA\nb\tB\n", b"")
    assert keys.count() == 2


def test_a_doubtful_range_deletes_no_other_keys(run, keys):
    """An empty word may be a variable that a script has not set."""
    assert run("--space", "etcdctl", "del", "a", "c", "--prefix")[0] == USAGE
    assert run("--space", "etcdctl", "del", "", "c")[0] == USAGE
    assert run("--space", "etcdctl", "del", "a", "")[0] == DONE
    assert keys.count() == 2


def test_a_put_without_a_value_reads_a_pipe_or_keeps_the_value(run, clerk, stdin):
    """It never sets an empty value by mistake."""
    assert run("put", "kept", "--ignore-value")[0] == NOT_APPLIED
    stdin(b"piped")
    assert run("put", "kept")[0] == DONE
    assert run("put", "kept")[0] == USAGE
    assert run("put", "kept", "--ignore-value", "other")[0] == USAGE
    with pytest.raises(TypeError, match="keep_value"):
        clerk.put("kept")

    assert run("put", "kept", "--ignore-value", "--ttl", "60")[0] == DONE
    assert run("put", "kept", "--ignore-value", "--ignore-lease")[0] == DONE

    item = clerk.lookup("kept")
    assert (item.value, item.version) == (b"piped", 3)
    assert clerk.revoke(item.lease)
