"""The order of steps in a turn, even if the process is paused in the middle of it."""

from types import SimpleNamespace

import pytest
import zmq

from kvorum.actors import loop as actor
from kvorum.actors.loop import MESSAGE_BYTES, Actor, ActorThread, drain

TICK_S = 1 / 64  # exactly representable as a float


class Recorder(Actor):
    """Records the loop's calls, and stops once it has received all messages."""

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


@pytest.mark.parametrize(("elapsed", "delivered"), [(5, 5), (1_000_000, actor.LATE_TICKS_MAX + 1)])
def test_ticks_that_passed_during_a_pause_precede_the_messages(monkeypatch, elapsed, delivered):
    """Otherwise a lease could start before the message that granted it was sent."""
    clock = SimpleNamespace(now_s=0.0)

    def drain_slowly(socket, **options: bool):
        clock.now_s += elapsed * TICK_S
        return drain(socket, **options)

    monkeypatch.setattr(actor, "drain", drain_slowly)
    monkeypatch.setattr(actor, "now_s", lambda: clock.now_s)

    assert calls_for(b"heartbeat") == [*["tick"] * delivered, b"heartbeat", "flush"]


def test_a_turn_handles_all_waiting_messages_and_flushes_once(monkeypatch):
    monkeypatch.setattr(actor, "now_s", lambda: 0.0)

    assert calls_for(b"a", b"b", b"c") == [b"a", b"b", b"c", "flush"]


def test_a_turn_receives_a_bounded_amount(monkeypatch):
    """Ticks must continue however many messages are waiting."""
    monkeypatch.setattr(actor, "now_s", lambda: 0.0)
    monkeypatch.setattr(actor, "DRAIN_BYTES_MAX", 2 * (MESSAGE_BYTES + len(b"data")))

    calls = calls_for(*[b"data"] * 3)

    assert calls == [b"data", b"data", "flush", b"data", "flush"]


def test_a_message_with_too_many_parts_is_truncated(monkeypatch):
    """Receiving megabytes of empty parts would block the actor for seconds."""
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
    """Run the loop until it has handled these messages, and return its calls."""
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
        assert thread.stop(timeout_s=5), "the actor did not stop after the last message"
        assert thread.failure is None and recorder.is_closed
        while recorder.calls[-2:] == ["flush", "flush"]:
            recorder.calls.pop()  # turns before stop() was called
        return recorder.calls
