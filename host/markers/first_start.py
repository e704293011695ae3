"""The marker file that lets `kvorum up` bootstrap a new local cluster automatically.

The marker is created just before a new cluster.key (the cluster's shared secret), and removed
before a node first takes part in a cluster. A data directory that has lost its nodes' data, or
whose key was copied from elsewhere, has no marker and so is not mistaken for a new one.
"""

from .marker import Marker

FIRST_START = Marker("first-start")

CLOSED = "closed\n"
"""The marker's text if the new cluster is to be closed until a backup has been restored."""
