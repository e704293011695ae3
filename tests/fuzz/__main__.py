"""Fuzz the decoders of decoders.py with atheris, and keep the corpus that the suite replays.

    pip install atheris
    python -m tests.fuzz [--seconds 10] [NAME ...]

Inputs that raise are saved too, so the test suite fails until the decoder is fixed.
"""

import argparse
import lzma
import multiprocessing
import sys
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

import msgpack

KEPT_MAX = 60
"""The number of inputs to keep per decoder, across all lengths, not counting those that raise."""

INPUT_BYTES_MAX = 1_024


def main() -> int:
    """Fuzz the decoders and update the corpus. Return 1 if any input raised."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz")
    parser.add_argument("--seconds", type=int, default=10, help="for each decoder")
    parser.add_argument("names", nargs="*", metavar="NAME", help="default: all decoders")
    arguments = parser.parse_args()
    with import_module("atheris").instrument_imports(include=["kvorum"]):
        table = import_module("tests.fuzz.decoders")
    corpus, failed = table.corpus(), []
    for name in arguments.names or table.DECODERS:
        decoder = table.DECODERS[name]
        inputs, crashes = fuzz(
            decoder.feed, [decoder.valid, *corpus.get(name, ())], arguments.seconds
        )
        corpus[name] = [*inputs[:: 1 + len(inputs) // KEPT_MAX], *crashes]
        failed += [name] if crashes else []
        table.CORPUS.write_bytes(lzma.compress(msgpack.packb(corpus)))
    print(f"failed: {', '.join(failed)}" if failed else "no failures")
    return int(bool(failed))


def fuzz(
    feed: Callable[[bytes], None], seeds: list[bytes], seconds: int
) -> tuple[list[bytes], list[bytes]]:
    """Return the inputs that add coverage, shortest first, and the inputs that raise."""
    with TemporaryDirectory() as inputs, TemporaryDirectory() as crashes:
        for number, seed in enumerate(seeds):
            Path(inputs, str(number)).write_bytes(seed)
        limits = [f"-max_total_time={seconds}", f"-max_len={INPUT_BYTES_MAX}", "-timeout=20"]
        argv = ["fuzz", inputs, f"-artifact_prefix={crashes}/", "-len_control=0", *limits]
        process = multiprocessing.get_context("fork").Process(
            target=_run, args=(feed, argv, Path(crashes))
        )
        process.start()  # libFuzzer exits the process that it runs in
        process.join()
        assert process.exitcode == 0 or _contents(crashes), "atheris failed to run"
        return _contents(inputs), _contents(crashes)


def _run(feed: Callable[[bytes], None], argv: list[str], crashes: Path) -> None:
    def feed_and_save(data: bytes) -> None:
        try:
            feed(data)
        except Exception:
            (crashes / "raised").write_bytes(data)  # libFuzzer does not save it in a forked process
            raise

    atheris = import_module("atheris")
    atheris.Setup(argv, feed_and_save)
    atheris.Fuzz()


def _contents(directory: str) -> list[bytes]:
    return sorted({file.read_bytes() for file in Path(directory).iterdir()}, key=len)


if __name__ == "__main__":
    sys.exit(main())
