"""A directory's member key and its incarnation."""

import pytest

from kvorum.actors.connections.member_key import (
    create_member_key,
    derive_incarnation,
    read_member_keys,
)
from kvorum.net.keys import make_key
from kvorum.storage.directory import MEMBER_KEY
from kvorum.storage.errors import StorageUnusable


def test_the_incarnation_of_a_key_is_stable():
    """Nodes of all versions must agree on it."""
    assert derive_incarnation(bytes(range(32))) == 101_200_189_776_048


@pytest.mark.parametrize("content", [None, b"", b"\xff" * 40, b"0" * 39, b"0" * 40])
def test_a_missing_or_damaged_key_is_refused_with_advice(tmp_path, content):
    cluster_key, incarnation, file = (
        make_key(tmp_path),
        create_member_key(tmp_path),
        tmp_path / MEMBER_KEY,
    )
    assert file.stat().st_mode & 0o777 == 0o600
    assert read_member_keys(tmp_path, incarnation, cluster_key).secret == file.read_bytes()

    file.unlink()
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(StorageUnusable, match=r"member\.key is .*kvorum member rebuild"):
        read_member_keys(tmp_path, incarnation, cluster_key)
