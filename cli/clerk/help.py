"""What `clerk --help` and `clerk VERB --help` say beside the arguments."""

import textwrap
from collections.abc import Iterable
from inspect import signature

from .operations import OPERATIONS, RANGES

READ, CHANGE, MANY, CLUSTER = "read keys", "change keys", "many keys at once", "the cluster"

SHORT_NAMES = {"delete": "del", "increment": "incr", "compare_and_set": "cas"}

ETCDCTL_NAMES = {"compact": "compaction", "ttl": "timetolive"}

FAMILIES = {
    "lease": (CHANGE, "Let keys end with their client: grant, revoke, keep-alive, ttl, list."),
    "space": (CLUSTER, "Sets of keys of their own: create, drop, list."),
}
"""Verbs of two words, by the first."""

IN_FAMILIES = {
    "grant": "lease grant",
    "revoke": "lease revoke",
    "create_space": "space create",
    "drop_space": "space drop",
}
"""What these operations are called on the command line."""

ABOUT = {
    "get": "Print the value of a key, or of all keys of a range.",
    "delete": "Remove a key, or all keys of a range.",
    "scan": "Print the keys and values of a range, or of a prefix.",
    "compare_and_set": "Set the value if the present one is EXPECTED.",
}
"""Where the sentence of the operation's function is about programs."""

EXAMPLES = {
    "put": (
        "clerk put colour red",
        "clerk put picture - < picture.png",
        "clerk put --ttl 60 colour red",
        "clerk put colour --keep-value --lease 17",
    ),
    "append": ("clerk append log 'one more line'",),
    "increment": ("clerk incr visits", "clerk incr stock -5"),
    "delete": ("clerk del colour", "clerk del --prefix users/", "clerk del a c --previous"),
    "delete_range": ("clerk delete_range users/", "clerk delete_range --start a --end c"),
    "create": ("clerk create leader node1 && echo 'node1 is the first'",),
    "compare_and_set": ("clerk cas leader node1 node2",),
    "get": ("clerk get colour", "clerk get --prefix users/ --limit 10", "clerk get a c"),
    "scan": (
        "clerk scan users/ --keys-only",
        "clerk scan --start a --end c --reverse --json",
        "clerk scan users/ --sort modified --reverse --limit 10",
    ),
    "count": ("clerk count users/",),
    "attach": ("clerk attach colour 17",),
    "watch": (
        "clerk watch config/",
        "clerk watch config/ --exec 'echo \"$KVORUM_KEY is $KVORUM_VALUE\"'",
        "clerk watch users/ --after 1000 --previous --json",
        "clerk watch --key config/colour --progress 10",
    ),
    "lease": (
        "clerk lease grant 60",
        "clerk put workers/7 ready --lease 17",
        "clerk lease keep-alive 17",
    ),
    "space": ("clerk space create jobs --history 1000", "clerk put 1 'send mail' --space jobs"),
    "compact": ("clerk compact 1000",),
    "txn": (
        "clerk txn <<END",
        'value("colour") = "red"',
        "",
        "put colour blue",
        "",
        "get colour",
        "END",
    ),
    "export": ("clerk export users/ --output users.jsonl", "clerk export | gzip > all.jsonl.gz"),
    "import": ("clerk import users.jsonl", "zcat all.jsonl.gz | clerk import"),
    "status": ("clerk status --endpoints 127.0.0.1:7101",),
    "repl": ("clerk repl", "clerk repl < commands.txt"),
}
"""Lines to paste."""

NAME_COLUMNS, COLUMNS = 24, 80


def names_of(name: str) -> list[str]:
    """What else a verb is called: its short name, etcdctl's, and hyphens for underscores."""
    names = [SHORT_NAMES.get(name, name), ETCDCTL_NAMES.get(name, name), name.replace("_", "-")]
    return [other for other in names if other != name]


def about_operation(name: str) -> str:
    """One sentence; what the function returns is behind a semicolon, and for programs."""
    about = ABOUT.get(name) or ((OPERATIONS | RANGES)[name].__doc__ or "").partition("\n")[0]
    return about.partition(";")[0].partition(". ")[0].rstrip(".") + "."


def group_of(name: str) -> str:
    """Where an operation stands among the verbs: what reads can choose how fresh."""
    if name in {"compact", "set_member", "set_learner", "remove_member", "lead"}:
        return CLUSTER
    return READ if "consistency" in signature((OPERATIONS | RANGES)[name]).parameters else CHANGE


def examples(name: str) -> str:
    """The end of a verb's help; not indented, since an indented END ends nothing."""
    return "\n".join(["examples:", *EXAMPLES[name]]) if name in EXAMPLES else ""


def overview(verbs: Iterable[tuple[str, str, str]]) -> str:
    """All verbs with their sentences, by group: (group, name, sentence)."""
    verbs = sorted(verbs, key=lambda verb: verb[1] in FAMILIES)
    return "\n\n".join(
        "\n".join([f"{group}:", *(_entry(name, about) for at, name, about in verbs if at == group)])
        for group in (READ, CHANGE, MANY, CLUSTER)
    )


def _entry(name: str, about: str) -> str:
    names = ", ".join([name, *([SHORT_NAMES[name]] if name in SHORT_NAMES else [])])
    indent = " " * NAME_COLUMNS
    return textwrap.fill(f"  {names:<{NAME_COLUMNS - 2}}{about}", COLUMNS, subsequent_indent=indent)
