"""The commands that start a system and its load generator."""

import json

from kvorum.bench.systems.base import Load
from kvorum.bench.systems.kvorum import Kvorum


def test_another_checkout_uses_its_own_load_generator(tmp_path):
    bench = tmp_path / "bench"
    bench.mkdir(parents=True)
    for package in (bench.parent, bench):
        (package / "__init__.py").touch()
    (bench / "load.py").write_text(f"print({json.dumps(json.dumps({'ops': 7}))})")
    tree = Kvorum(tree=tmp_path)

    result = tree.run(Load("get", 1, 1, 16, 1, total=1))

    tree.close()
    assert result["ops"] == 7


def test_another_checkout_gets_the_consistency_flag_that_older_versions_accept(tmp_path):
    tree = Kvorum(tree=tmp_path)
    command = tree.load_command(Load("get", 1, 1, 16, 1, total=1, consistency="stale"))
    tree.close()
    assert command[command.index("--read-level") + 1] == "stale"
    assert "--consistency" not in command
