"""The web gateway's settings, apart so that a node without a web port need not import the rest."""

from collections.abc import Callable
from typing import NamedTuple

from ...config import Config, NodeAddress
from ...messages.supervisor import SupervisorResponse

SupervisorRequest = Callable[[str, str, float], SupervisorResponse | None]
"""A blocking function that sends `(action, node, timeout_s)` to the supervisor.

It returns the supervisor's response, or None on timeout.
"""


class PageSettings(NamedTuple):
    """Settings for the web page.

    Attributes:
        config: The cluster's configuration.
        node: The node that serves the page, or None for `kvorum web`.
        supervisor: Sends a command to the node's supervisor. None if there is no supervisor.
    """

    config: Config
    node: NodeAddress | None
    supervisor: SupervisorRequest | None
