"""Fuzz the decoders of test_decoders.py with atheris, and keep the corpus that the suite replays.

    pip install atheris
    python -m tests.fuzz [--seconds 10] [NAME ...]

An input that raises is kept too: the suite fails until its decoder is mended.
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
"""Inputs of one decoder, of all lengths, beside those that raise."""

INPUT_BYTES_MAX = 1_024


def main() -> int:
    """Returns 1 if an input has raised."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz")
    parser.add_argument("--seconds", type=int, default=10, help="for each decoder")
    parser.add_argument("names", nargs="*", metavar="NAME", help="default: all decoders")
    given = parser.parse_args()
    with import_module("atheris").instrument_imports(include=["kvorum"]):
        table = import_module("tests.fuzz.test_decoders")
    corpus, failed = table.corpus(), []
    for name in given.names or table.DECODERS:
        decoder = table.DECODERS[name]
        found, faults = fuzz(decoder.take, [decoder.whole, *corpus.get(name, ())], given.seconds)
        corpus[name] = [*found[:: 1 + len(found) // KEPT_MAX], *faults]
        failed += [name] if faults else []
        table.CORPUS.write_bytes(lzma.compress(msgpack.packb(corpus)))
    print(f"failed: {', '.join(failed)}" if failed else "nothing has failed")
    return int(bool(failed))


def fuzz(
    take: Callable[[bytes], None], seeds: list[bytes], seconds: int
) -> tuple[list[bytes], list[bytes]]:
    """Inputs that reach different code, the shortest first, and those that raise."""
    with TemporaryDirectory() as inputs, TemporaryDirectory() as faults:
        for number, seed in enumerate(seeds):
            Path(inputs, str(number)).write_bytes(seed)
        limits = [f"-max_total_time={seconds}", f"-max_len={INPUT_BYTES_MAX}", "-timeout=20"]
        words = ["fuzz", inputs, f"-artifact_prefix={faults}/", "-len_control=0", *limits]
        process = multiprocessing.get_context("fork").Process(
            target=_run, args=(take, words, Path(faults))
        )
        process.start()  # libFuzzer ends the process in which it runs
        process.join()
        assert process.exitcode == 0 or _contents(faults), "atheris has not run"
        return _contents(inputs), _contents(faults)


def _run(take: Callable[[bytes], None], words: list[str], faults: Path) -> None:
    def take_or_keep(data: bytes) -> None:
        try:
            take(data)
        except Exception:
            (faults / "raised").write_bytes(data)  # libFuzzer does not keep it in a forked process
            raise

    atheris = import_module("atheris")
    atheris.Setup(words, take_or_keep)
    atheris.Fuzz()


def _contents(directory: str) -> list[bytes]:
    return sorted({file.read_bytes() for file in Path(directory).iterdir()}, key=len)


if __name__ == "__main__":
    sys.exit(main())
