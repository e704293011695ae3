"""actors/loop.py: the order of steps in a turn, also if the process is paused within it."""

from types import SimpleNamespace

import pytest
import zmq

from kvorum.actors import loop as actor
from kvorum.actors.loop import MESSAGE_BYTES, Actor, ActorThread, drain

TICK_S = 1 / 64  # which floats have exactly


class Recorder(Actor):
    """Records the calls of the loop, and can stop when it has received all messages."""

    def __init__(self, mailbox: zmq.Socket[bytes], messages: int) -> None:
        self.calls: list[object] = []
        self.is_closed = False
        self._mailbox = mailbox
        self._messages = messages

    def sockets(self):
        return {self._mailbox: lambda frames: self.calls.append(frames[0])}

    def tick(self):
        self.calls.append("tick")

    def flush(self):
        self.calls.append("flush")

    def can_stop(self):
        return sum(isinstance(call, bytes) for call in self.calls) >= self._messages

    def close(self):
        self.is_closed = True


@pytest.mark.parametrize(("passed", "told"), [(5, 5), (1_000_000, actor.LATE_TICKS_MAX + 1)])
def test_ticks_that_passed_in_a_pause_come_before_the_messages(monkeypatch, passed, told):
    """R2: a lease or a promise never begins before the message was sent that it answers.

    Of a long pause there are enough ticks for every lease to end.
    """
    clock = SimpleNamespace(now_s=0.0)

    def drain_slowly(socket, **options: bool):
        clock.now_s += passed * TICK_S
        return drain(socket, **options)

    monkeypatch.setattr(actor, "drain", drain_slowly)
    monkeypatch.setattr(actor, "now_s", lambda: clock.now_s)

    assert calls_for(b"heartbeat") == [*["tick"] * told, b"heartbeat", "flush"]


def test_a_turn_handles_all_waiting_messages_and_flushes_once(monkeypatch):
    """This is how the loop makes batches."""
    monkeypatch.setattr(actor, "now_s", lambda: 0.0)

    assert calls_for(b"a", b"b", b"c") == [b"a", b"b", b"c", "flush"]


def test_a_turn_receives_no_more_than_its_bound(monkeypatch):
    """O3: ticks go on, however many messages wait."""
    monkeypatch.setattr(actor, "now_s", lambda: 0.0)
    monkeypatch.setattr(actor, "DRAIN_BYTES_MAX", 2 * (MESSAGE_BYTES + len(b"data")))

    calls = calls_for(*[b"data"] * 3)

    assert calls == [b"data", b"data", "flush", b"data", "flush"]


def test_a_message_with_too_many_parts_is_not_received_to_its_end(monkeypatch):
    """K6: megabytes of empty parts take seconds to receive, and nobody else is heard meanwhile."""
    monkeypatch.setattr(actor, "PARTS_MAX", 3)
    with (
        zmq.Context() as context,
        context.socket(zmq.PAIR) as sender,
        context.socket(zmq.PAIR) as mailbox,
    ):
        mailbox.bind("inproc://mailbox")
        sender.connect("inproc://mailbox")
        sender.send_multipart([b"whole", b"one"])
        sender.send_multipart([b""] * 5)

        assert drain(mailbox, has_address=False) == [[b"whole", b"one"], [b""] * 3]


def calls_for(*messages: bytes):
    """The calls of the loop when these messages wait, until all of them are handled."""
    with (
        zmq.Context() as context,
        context.socket(zmq.PAIR) as sender,
        context.socket(zmq.PAIR) as mailbox,
    ):
        for socket in (sender, mailbox):
            socket.setsockopt(zmq.LINGER, 0)
            socket.setsockopt(zmq.SNDHWM, 0)
            socket.setsockopt(zmq.RCVHWM, 0)
        mailbox.bind("inproc://mailbox")
        sender.connect("inproc://mailbox")
        for message in messages:
            sender.send(message)
        recorder = Recorder(mailbox, len(messages))
        thread = ActorThread("recorder", lambda: recorder, TICK_S, lambda _: None)
        thread.start()
        assert thread.stop(timeout_s=5), "it stops when it has received all messages"
        assert thread.failure is None and recorder.is_closed
        while recorder.calls[-2:] == ["flush", "flush"]:
            recorder.calls.pop()  # turns before stop() was called
        return recorder.calls
