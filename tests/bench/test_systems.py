"""The commands that start a system and its load generator."""

import json

import pytest

from kvorum.bench.support.systems.base import Load
from kvorum.bench.support.systems.kvorum import Kvorum

pytestmark = pytest.mark.exhaustive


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
