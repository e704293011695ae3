"""The StateWriter actor starts before the KVServer, to which it reports."""

from unittest.mock import Mock

import zmq

from kvorum.actors.state_writer import StateWriterActor
from kvorum.messages import local_codec
from kvorum.messages.local import StateDamaged
from kvorum.net.sockets import INPROC_STATEWRITER, local_dealer


def test_damage_that_is_found_before_the_kvserver_has_started_is_reported():
    damage = [StateDamaged(4, "a row is missing")]
    with zmq.Context() as context:
        actor = StateWriterActor(context, Mock(tick=lambda: damage))
        ((router, handle),) = actor.sockets().items()
        actor.tick()

        with router, local_dealer(context, INPROC_STATEWRITER, b"kvserver") as kvserver:
            kvserver.send(local_codec.encode([]))
            handle(router.recv_multipart())

            assert kvserver.poll(5_000)
            assert local_codec.decode(kvserver.recv()) == damage
