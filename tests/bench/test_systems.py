"""bench/peers: how stores and their loads are started."""

import json

from kvorum.bench.peers.ours import Kvorum
from kvorum.bench.peers.systems import Load


def test_another_tree_is_loaded_by_its_own_clerk(tmp_path):
    """`bench.versus --tree` compares all of it, not only its nodes."""
    bench = tmp_path / "bench"
    bench.mkdir(parents=True)
    for package in (bench.parent, bench):
        (package / "__init__.py").touch()
    (bench / "load.py").write_text(f"print({json.dumps(json.dumps({'ops': 7}))})")
    tree = Kvorum(tree=tmp_path)

    result = tree.run(Load("get", 1, 1, 16, 1, total=1))

    tree.close()
    assert result["ops"] == 7
