"""A node with authentication, whose operator can revoke and grant the role of one user."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvorum import Clerk, Cluster
from tests.client.conftest import operator_clerk

USER, ROLE = "app", "everything"
LOGIN = USER, "the password of app"


@contextmanager
def secured_cluster(config: Path | None = None) -> Iterator[tuple[Cluster, Clerk]]:
    """Yield the cluster and its operator's clerk. `USER` may read and write all keys."""
    with Cluster(1, config=config) as cluster, operator_clerk(cluster) as operator:
        operator.admin.grant_permission(ROLE, "read")
        operator.admin.grant_permission(ROLE, "write")
        operator.admin.add_user(*LOGIN, roles=[ROLE])
        operator.admin.enable_auth()
        yield cluster, operator
