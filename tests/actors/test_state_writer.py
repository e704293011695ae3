"""The StateWriter actor starts before the KVServer, to which it reports."""

from contextlib import closing
from unittest.mock import Mock

import zmq

from kvorum.actors.state_writer import StateWriterActor
from kvorum.messages import local_codec
from kvorum.messages.local import FlushReason, FlushState, StateDamaged, StateSwitched
from kvorum.net.sockets import INPROC_STATEWRITER, local_dealer
from kvorum.storage.disk_watchdog import STATE_HUNG_S, DiskWatchdog


def test_damage_that_is_found_before_the_kvserver_has_started_is_reported():
    damage = [StateDamaged(4, "a row is missing")]
    defragmenter = Mock(is_switching=False, limit_buffers=list)
    with zmq.Context() as context:
        actor = StateWriterActor(
            context, Mock(tick=lambda: damage), defragmenter, DiskWatchdog(STATE_HUNG_S)
        )
        (router, handle), _ = actor.sockets().items()
        actor.tick()

        with closing(actor), local_dealer(context, INPROC_STATEWRITER, b"kvserver") as kvserver:
            kvserver.send(local_codec.encode([]))
            handle(router.recv_multipart())

            assert kvserver.poll(5_000)
            assert local_codec.decode(kvserver.recv()) == damage


def test_requests_wait_while_the_kvserver_replaces_a_file():
    writer = Mock()
    writer.handle.return_value = []
    defragmenter = Mock(is_switching=True)
    defragmenter.on_switched.side_effect = lambda: defragmenter.configure_mock(is_switching=False)
    with (
        zmq.Context() as context,
        closing(
            StateWriterActor(context, writer, defragmenter, DiskWatchdog(STATE_HUNG_S))
        ) as actor,
    ):
        handle, _ = actor.sockets().values()

        handle([b"kvserver", local_codec.encode([FlushState(0, FlushReason.AGE)])])
        actor.tick()
        actor.flush()
        assert writer.mock_calls == []

        handle([b"kvserver", local_codec.encode([StateSwitched(0)])])
        writer.handle.assert_called_once_with(FlushState(0, FlushReason.AGE))
