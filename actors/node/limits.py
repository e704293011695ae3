"""Refuses a host whose limits would keep a node from working, with the name of the limit."""

import threading

from ...config import Config, ConfigError, NodeAddress
from ...platforms.descriptors import DESCRIPTORS_RESERVED, descriptor_limit, raise_descriptor_limit
from ...platforms.files import file_size_limit
from ...platforms.memory import address_space_bytes

DESCRIPTORS_MIN = 2 * DESCRIPTORS_RESERVED
"""Leaves as many descriptors for clients as the node reserves for itself."""

FILE_BYTES_MIN = 67_108_864
"""The size of the default disk reserve, which a node creates when it first starts."""

THREADS_PER_NODE = 12
"""Includes one for the web gateway."""

THREADS_PER_ETCD_GATEWAY = 5

AMPLE_ADDRESS_SPACE_BYTES = 2**36


def check_process_limits() -> None:
    """Raise the soft limit on open files, and raise `ConfigError` if a node still cannot run."""
    raise_descriptor_limit()
    descriptors = descriptor_limit()
    if descriptors < DESCRIPTORS_MIN:
        raise ConfigError(
            f"the hard limit on open files (`ulimit -Hn`) is {descriptors}, but a node needs at"
            f" least {DESCRIPTORS_MIN}: raise it to 65536, with nofile in"
            " /etc/security/limits.conf, LimitNOFILE in a systemd unit, or `docker run --ulimit`"
        )
    file_bytes = file_size_limit()
    if file_bytes is not None and file_bytes < FILE_BYTES_MIN:
        raise ConfigError(
            f"the limit on file size (`ulimit -f`) is {file_bytes:,} bytes, but a node needs at"
            f" least {FILE_BYTES_MIN:,}: run `ulimit -f unlimited`, or set LimitFSIZE=infinity in"
            " a systemd unit"
        )


def node_threads(config: Config, node: NodeAddress) -> int:
    """Return the number of threads that a supervised node runs, including its gateways."""
    threads = THREADS_PER_NODE if config.web_port(node) else THREADS_PER_NODE - 1
    return threads + (THREADS_PER_ETCD_GATEWAY if config.etcd_port(node) else 0)


def check_threads(needed: int) -> None:
    """Raise `ConfigError` unless the host allows this many more threads.

    This starts them, because the limits also count the threads of other programs.
    """
    if address_space_bytes() < AMPLE_ADDRESS_SPACE_BYTES:
        # The stacks and heaps of all threads would have to fit into this one process.
        needed = min(needed, THREADS_PER_NODE)
    finished = threading.Event()
    started: list[threading.Thread] = []
    try:
        while len(started) < needed:
            thread = threading.Thread(target=finished.wait)
            thread.start()
            started.append(thread)
    except RuntimeError:
        raise ConfigError(
            f"the nodes and their supervisor need {needed} threads, but only {len(started)} could"
            " be started: raise the limit on processes (`ulimit -u`, TasksMax in a systemd unit,"
            " or a container's pids limit), or on address space (`ulimit -v`)"
        ) from None
    finally:
        finished.set()
        for thread in started:
            thread.join()
