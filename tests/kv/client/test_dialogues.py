"""kv/client/dialogues.py: calls that take several requests, all of one state."""

import pytest

from kvorum.kv.client.dialogues import Dialogue, Pages, count
from kvorum.kv.client.op import put
from kvorum.kv.commands import scan
from kvorum.sim.invariants import model
from kvorum.sim.invariants.model import Model
from tests.kv.requests import do, fill

ABCDE = dict.fromkeys("abcde", "1")


@pytest.fixture
def keys(monkeypatch) -> Model:
    """Five keys, and pages that have room for two."""
    monkeypatch.setattr(scan, "PAGE_KEYS", 2)
    monkeypatch.setattr(scan, "COUNTED_KEYS", 2)
    monkeypatch.setattr(model, "PAST_STEPS", 0)
    made = Model()
    fill(made, ABCDE)
    return made


def pages_of(keys: Model, pages: Pages) -> list[str]:
    """The keys of each page; somebody writes another one after each."""
    found = []
    while (request := pages.next()) is not None:
        items = pages.take(do(keys, request))
        found.append("".join(item.key.decode() for item in items))
        do(keys, put(f"c{len(found)}", "new"))
    return found


def test_a_scan_is_of_one_revision(keys):
    """Whatever is written between its pages."""
    assert pages_of(keys, Pages()) == ["ab", "cd", "e"]
    assert pages_of(keys, Pages(revision=6, reverse=True)) == ["ed", "cb", "a"]


def test_a_scan_ends_at_its_limit(keys):
    """Without a question more than it takes; a limit of none asks for nothing."""
    assert pages_of(keys, Pages(limit=3)) == ["ab", "c"]
    assert pages_of(keys, Pages("a", limit=5)) == ["a"]
    assert pages_of(keys, Pages(limit=0)) == []


def test_a_count_is_of_one_revision(keys):
    """However many questions it takes."""
    assert answered(keys, count(first="b")) == (4, 2)


def answered(keys: Model, dialogue: Dialogue[int]) -> tuple[int, int]:
    """What it ends with, and after how many questions; somebody writes another key after each."""
    request = next(dialogue)
    questions = 0
    while True:
        questions += 1
        found = do(keys, request)
        do(keys, put(f"x{questions}", "new"))
        try:
            request = dialogue.send(found)
        except StopIteration as end:
            return end.value, questions
