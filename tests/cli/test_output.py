"""What a command does if it cannot write its output."""

import errno
from io import StringIO

from kvorum.cli.kvorum.main import main as kvorum
from kvorum.cli.output import ExitCode
from kvorum.net.keys import make_key


class FullDisk(StringIO):
    def write(self, _text: str) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")


def test_a_failure_to_write_json_is_reported_on_standard_error(tmp_path, monkeypatch, capsys):
    make_key(tmp_path)
    monkeypatch.setattr("sys.stdout", FullDisk())

    assert kvorum(["key", "show", "--data", str(tmp_path), "--json"]) == ExitCode.INVALID

    assert "No space left on device" in capsys.readouterr().err
