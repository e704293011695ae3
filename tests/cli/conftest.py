"""Fixtures for the tests of both commands."""

import signal

import pytest


@pytest.fixture
def default_signals():
    """Stop ignoring the signals that `nohup` or a shell's `&` may have ignored for the tests."""
    hangup = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    interrupt = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGHUP, hangup)
    signal.signal(signal.SIGINT, interrupt)
