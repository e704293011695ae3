"""The name by which a client introduces itself."""

import pytest

from kvorum.actors.clerk.introduction import encode_introduction


@pytest.mark.parametrize(
    ("argv", "name"),
    [
        ([b"/srv/mailer.py"], "mailer.py"),
        ([None], "python"),
        ([], "python"),
        (None, "python"),
    ],
)
def test_an_unusual_argv_still_gives_a_name(monkeypatch, argv, name):
    monkeypatch.setattr("sys.argv", argv)

    assert encode_introduction("") == encode_introduction(name)


def test_a_program_without_argv_is_called_python(monkeypatch):
    monkeypatch.delattr("sys.argv")

    assert encode_introduction("") == encode_introduction("python")
