"""Lists the benchmarks by the question that each one answers."""

from typing import NamedTuple


class Benchmark(NamedTuple):
    """A benchmark, with its default options on a machine with two cores."""

    name: str  # follows `python -m kvorum.bench.`
    question: str
    duration: str
    needs: str = "nothing else"


BENCHMARKS = (
    Benchmark(
        "quick",
        "How fast is Kvorum on this machine? Start here; `make bench` runs this.",
        "2 minutes",
    ),
    Benchmark(
        "versus",
        "How do throughput, watches, memory and downtime compare with etcd's?",
        "an hour, or 10 minutes with --quick",
        "Go",
    ),
    Benchmark(
        "latency",
        "How long does a request take on cloud disks, and across zones?",
        "9 minutes",
        "root, gcc, libfuse3-dev, Redis and `make etcd-reference`",
    ),
    Benchmark(
        "peers",
        "How does an embedded node compare with Redis, SQLite and Postgres?",
        "3 minutes",
        "those systems and their clients",
    ),
    Benchmark("scale_out", "Do more nodes serve more requests?", "15 minutes", "root"),
    Benchmark(
        "bulk",
        "How long does it take to load data, back it up, replace a node and restore?",
        "5 minutes",
        "Go",
    ),
)


def main() -> None:
    """Print the list."""
    for benchmark in BENCHMARKS:
        print(benchmark.question)
        print(f"    python -m kvorum.bench.{benchmark.name}")
        print(f"    Takes about {benchmark.duration}. Needs {benchmark.needs}.\n")
    print("To measure a cluster of your own, run `kvorum bench`.")
    print("Run `make env` first. Each has --help, and docs/reference/benchmarks has the results.")


if __name__ == "__main__":
    main()
