"""Every decoder either accepts arbitrary bytes or raises only its documented errors."""

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.backup.file import _FRAME_HEADER, HEADER, MAGIC, VERSION, _crc
from tests.fuzz.decoders import DECODERS, corpus

pytestmark = pytest.mark.exhaustive


PIECES = st.one_of(
    st.binary(max_size=9),
    st.sampled_from([b"[" * 2000, b"\x91" * 2000, b"\xff" * 9, b"null", b"NaN", b"-1", b"\xc0"]),
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text("aé"),
        lambda inner: st.lists(inner, max_size=3),
        max_leaves=5,
    ).map(msgpack.packb),
)
"""Byte strings to splice into a valid input."""


@pytest.mark.parametrize("name", DECODERS)
@settings(max_examples=150)
@given(changes=st.lists(st.tuples(st.integers(0, 300), st.integers(0, 9), PIECES), max_size=4))
def test_mutated_input_raises_only_documented_errors(name, changes):
    """Callers catch only those errors, so any other would crash a node or a command."""
    decoder = DECODERS[name]
    data = decoder.valid
    for offset, length, piece in changes:
        start = offset % (len(data) + 1)
        data = data[:start] + piece + data[start + length :]
    decoder.feed(data)


@pytest.mark.slow
@pytest.mark.parametrize("name", DECODERS)
def test_corpus_raises_only_documented_errors(name):
    """The corpus reaches code that random mutation rarely does, and replays without atheris."""
    DECODERS[name].decode(DECODERS[name].valid)
    for data in corpus()[name]:
        DECODERS[name].feed(data)


REGRESSIONS = {
    "backup": MAGIC + VERSION + _FRAME_HEADER.pack(HEADER, 0, _crc(HEADER, b"")),
    "JSON body": b"5",
    "user key file": b"[" * 5_000,
    "gRPC headers": b"content-type application/grpc",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", REGRESSIONS)
def test_past_fuzzer_findings_stay_fixed(name):
    """They are listed here because each fuzzing run thins out the corpus."""
    DECODERS[name].feed(REGRESSIONS[name])
