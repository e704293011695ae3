"""The generations of cluster.key, and what a client reveals to a server with an old one."""

import json
from contextlib import closing
from itertools import accumulate, product

import pytest
import zmq

from kvorum import Clerk
from kvorum.actors.clerk.poller import StatusPoller
from kvorum.client import Target
from kvorum.config import ConfigError
from kvorum.kv.clerk import op
from kvorum.kv.clerk.login import Forwarding
from kvorum.messages.access import operator_secret
from kvorum.messages.client import BootstrapRequest, ErrorResponse, Forward, Login, ReadRequest
from kvorum.messages.client_codec import decode_request, encode
from kvorum.messages.errors import ErrorCode
from kvorum.net import keys
from kvorum.net.curve import ALWAYS, Encryption
from kvorum.net.keys import FILE, follow_key, import_key, make_key, read_key, replace_key
from tests.support.waiting import until


@pytest.fixture
def generations(tmp_path):
    """The keys of two rotations. The first is in `tmp_path`."""
    return list(accumulate(range(6), lambda key, _: key.advanced(), initial=make_key(tmp_path)))


def test_every_generation_survives_its_file_and_its_export(tmp_path, generations):
    assert json.loads((tmp_path / FILE).read_text()).keys() == {"cluster", "secret"}
    for key in generations:
        replace_key(tmp_path, key)
        assert read_key(tmp_path) == import_key(keys.export_key(key)) == key
    with pytest.raises(ConfigError, match="malformed"):
        import_key(keys.export_key(generations[1]).rpartition("-")[0])


def test_only_nodes_of_adjacent_generations_can_reach_each_other(generations):
    def reaches(source, target):
        return keys.peer_port_keys(target).public in keys.trusted_peer_keys(source)

    for one, other in product(generations, repeat=2):
        is_adjacent = abs(one.generation - other.generation) <= 1
        assert (reaches(one, other) and reaches(other, one)) is is_adjacent
    for unswitched, retired in product(generations[:2], generations[3:]):
        assert not reaches(unswitched, retired)
        assert not reaches(retired, unswitched)


def test_a_running_process_ignores_older_damaged_and_foreign_files(
    tmp_path, generations, monkeypatch
):
    monkeypatch.setattr(keys, "RELOAD_S", 0)
    source, file = follow_key(tmp_path), tmp_path / FILE
    original = file.read_text()
    replace_key(tmp_path, generations[3])
    foreign = file.read_text().replace(generations[3].cluster, 12 * "0")

    for text in (file.read_text(), original, original[:20], foreign):
        file.write_text(text)
        assert source.current() == generations[3]


@pytest.fixture
def impostor(generations):
    """A client port that has the oldest key."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.setsockopt(zmq.CURVE_SERVER, 1)
        router.setsockopt(zmq.CURVE_SECRETKEY, keys.client_port_keys(generations[0]).secret)
        router.setsockopt(zmq.RCVTIMEO, 30_000)
        router.bind("tcp://127.0.0.1:*")
        yield router


def endpoint_of(router):
    return router.last_endpoint.decode().removeprefix("tcp://")


@pytest.mark.parametrize("generation", [1, 2, 3])
def test_an_impostor_with_the_old_key_never_receives_the_new_login(
    generations, generation, impostor
):
    old, login = generations[0], keys.KeySource(generations[generation]).operator()
    both = keys.format_public_keys(generations[1].public_keys)
    gateway = Target([endpoint_of(impostor)], login, forwarding=Forwarding(login))
    with Clerk(gateway, public_key=both, timeout=30) as clerk:
        clerk.submit(op.get("key"))
        request, secrets = None, set()
        while not isinstance(request, Login):
            client, frame = impostor.recv_multipart()
            if isinstance(request := decode_request(frame), ReadRequest):
                demand = ErrorResponse(0, request.request_id, ErrorCode.UNAUTHENTICATED, "")
                impostor.send_multipart([client, encode(demand)])
            elif isinstance(request, (Login, Forward)):
                secrets.add(request.secret)

    assert secrets == {"00" if generation == 3 else operator_secret(old.secret).hex()}


def test_an_impostor_that_awaits_a_bootstrap_never_receives_the_new_login(generations, impostor):
    switched, nodes = keys.KeySource(generations[2]), {"node1": endpoint_of(impostor)}
    poller = StatusPoller(nodes, 0.1, Encryption(ALWAYS, switched), switched.operator())

    def offered_secret():
        poller.turn(0.1)
        poller.permit_bootstrap("node1")
        request = impostor.poll(0) and decode_request(impostor.recv_multipart()[1])
        return isinstance(request, BootstrapRequest) and request.secret

    with closing(poller):
        assert until(offered_secret) == operator_secret(generations[0].secret).hex()
