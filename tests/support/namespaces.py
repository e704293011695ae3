"""How a test creates Linux namespaces, with or without root."""

import os

UNSHARE = ("unshare",) if os.geteuid() == 0 else ("unshare", "--map-root-user")
"""The start of a command that runs a program as root in new namespaces.

Other users need a user namespace for that. Root must not use one, because it could then no longer
enter other users' private directories, such as the one that holds a checkout under `sudo`.
"""
