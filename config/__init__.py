"""A cluster's settings, and how they are read and validated.

Read `settings.py` first: it defines `Config`. `loading.py` builds one from config.yaml and the
KVORUM_* variables. Other packages use the names that are imported here.
Only `raft.py` is imported directly, so that clients do not load the Raft core.
"""

from ..messages.endpoints import (
    ALL_INTERFACES,
    bracketed,
    is_ip_address,
    is_loopback,
    join_endpoint,
    normalize_host,
    split_endpoint,
)
from .environment import PREFIX, setting_variables, variable_warnings
from .file import find_config
from .loading import load
from .nodes import (
    BASE_PORT,
    NO_ADDRESS,
    PEER_PORT_OFFSET,
    NodeAddress,
    checked_node,
    local_nodes,
    member_address,
    parse_zone,
    without_address,
)
from .paths import CONFIG_FILE, DAMAGED, EMBEDDED_CONFIG, LAUNCHER_RECORD, OLDER, SOCKETS
from .settings import (
    CLIENT_REQUESTS_MAX,
    INTERNAL,
    TESTING,
    Config,
    EtcdSettings,
    LimitSettings,
    WebSettings,
    check_ports,
)
from .values import BYTES_MAX, PORT_MAX, ConfigError, parse_public_key, seconds
