"""The order of steps in a turn, even if the process is paused in the middle of it."""

from threading import Event
from types import SimpleNamespace

import pytest
import zmq

from kvorum.actors import loop as actor
from kvorum.actors.loop import MESSAGE_BYTES, Actor, ActorThread, drain


class Recorder(Actor):
    """Records the loop's calls, and stops once it has received all messages."""

    def __init__(self, mailbox: zmq.Socket[bytes], messages: int) -> None:
        super().__init__()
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


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    clock = SimpleNamespace(now_ms=-1)  # just before the first tick
    monkeypatch.setattr(actor, "time", SimpleNamespace(monotonic_ns=lambda: clock.now_ms * 10**6))
    return clock


def test_timers_that_expired_during_a_pause_precede_the_messages(monkeypatch, clock):
    """Otherwise a lease could start before the message that granted it was sent."""

    def drain_slowly(socket, **options: bool):
        clock.now_ms += 5_000
        return drain(socket, **options)

    monkeypatch.setattr(actor, "drain", drain_slowly)

    assert calls_for(b"heartbeat") == ["tick", b"heartbeat", "flush"]


def test_an_idle_actor_ticks_slowly_until_it_receives_a_message(monkeypatch, clock):
    idle = Actor(tick_ms=50)
    monkeypatch.setattr(idle, "is_idle", lambda: True)
    clock.now_ms = 0

    idle.begin_turn(has_messages=False)
    assert idle.wait_ms() == actor.IDLE_TICK_MS
    idle.begin_turn(has_messages=True)
    assert idle.wait_ms() == 50


def test_a_stop_wakes_a_sleeping_actor():
    is_sleeping = Event()

    class Sleeper(Actor):
        def sockets(self):
            return {}

        def wait_ms(self):
            is_sleeping.set()
            return 3_600_000

    thread = ActorThread("sleeper", Sleeper, lambda _: None)
    thread.start()

    assert is_sleeping.wait(30)
    assert thread.stop(timeout_s=30) and thread.failure is None


def test_a_turn_handles_all_waiting_messages_and_flushes_once():

    assert calls_for(b"a", b"b", b"c") == [b"a", b"b", b"c", "flush"]


def test_a_turn_receives_a_bounded_amount(monkeypatch):
    """Ticks must continue however many messages are waiting."""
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
        thread = ActorThread("recorder", lambda: recorder, lambda _: None)
        thread.start()
        assert thread.stop(timeout_s=5), "the actor did not stop after the last message"
        assert thread.failure is None and recorder.is_closed
        while recorder.calls[-2:] == ["flush", "flush"]:
            recorder.calls.pop()  # turns before stop() was called
        return recorder.calls
