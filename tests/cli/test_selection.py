"""How --config and the data variables combine, in both `kvorum` and `clerk`."""

import json
from io import StringIO
from pathlib import Path

import pytest

from kvorum.cli.clerk.main import main as clerk
from kvorum.cli.kvorum.main import main as kvorum
from kvorum.cli.output import ExitCode
from kvorum.config import EMBEDDED_CONFIG
from kvorum.net.keys import make_key

NODES = "nodes: [{name: %s, id: 1, host: 127.0.0.1, client_port: 1, peer_port: 2}]"
STAGING = "--config staging.yaml"


@pytest.fixture(autouse=True)
def _embedded_node_in_variable(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("staging.yaml").write_text(NODES % "staging")
    for name in "app", "ordinary":
        Path(name).mkdir(mode=0o700)
        make_key(Path(name))
    Path("app", EMBEDDED_CONFIG).write_text(NODES % "embedded")
    monkeypatch.setenv("KVORUM_DATA", "app")


@pytest.mark.parametrize(
    ("main", "line"),
    [
        (clerk, "del --prefix users/ --config staging.yaml"),
        (clerk, "--config=staging.yaml repl"),
        (kvorum, "wipe --yes --config staging.yaml"),
        (kvorum, "--config staging.yaml backup run backups"),
    ],
)
def test_config_option_that_an_embedded_node_would_ignore_is_refused(main, line, capsys):
    assert main(line.split()) == ExitCode.INVALID
    assert "unset KVORUM_DATA to use staging.yaml" in capsys.readouterr().err


def test_the_variable_for_the_data_directory_setting_is_refused_too(monkeypatch, capsys):
    monkeypatch.delenv("KVORUM_DATA")
    monkeypatch.setenv("KVORUM_DATA_DIRECTORY", "app")

    assert kvorum(["wipe", "--yes", "--config", "staging.yaml"]) == ExitCode.INVALID

    assert "unset KVORUM_DATA_DIRECTORY to use staging.yaml" in capsys.readouterr().err
    assert Path("app", EMBEDDED_CONFIG).exists()


@pytest.mark.parametrize(
    ("variables", "options", "expected"),
    [
        ({"KVORUM_DATA": "", "KVORUM_DATA_DIRECTORY": "ordinary"}, STAGING, "staging"),
        ({"KVORUM_DATA": "ordinary", "KVORUM_DATA_DIRECTORY": "app"}, STAGING, "staging"),
        ({"KVORUM_DATA": "ordinary"}, STAGING, "staging"),
        ({}, "--config staging.yaml --data ordinary", "staging"),
        ({}, "--config staging.yaml --data app", "embedded"),
        ({"KVORUM_CONFIG": "staging.yaml"}, "", "embedded"),
    ],
)
def test_other_combinations_select_a_cluster(variables, options, expected, monkeypatch, capsys):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    kvorum(["status", "--json", "--timeout", "0.05", *options.split()])

    assert [node["name"] for node in json.loads(capsys.readouterr().out)["nodes"]] == [expected]


def test_config_option_in_a_repl_is_refused_with_the_advice_for_a_repl(monkeypatch, capsys):
    monkeypatch.setattr("sys.stdin", StringIO("del color --config staging.yaml\n"))

    assert clerk(["repl", "--endpoints", "127.0.0.1:1"]) == ExitCode.INVALID
    assert "--config cannot be used in a REPL" in capsys.readouterr().err
