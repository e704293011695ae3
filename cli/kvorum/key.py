"""`kvorum key`: manage cluster.key, the secret that a cluster's nodes share."""

import click

from ...actors.host.first_start import mark_first_start
from ...actors.net.keys import FILE, client_port_keys, export_key, make_key, read_key, renew_key
from ...cluster import deployment
from ...cluster.handle import ClusterHandle, Selector
from ...cluster.operations import check_directory, check_stopped
from ...config import ConfigError
from ..commands import Group
from ..output import report
from .actions import select_local
from .selection import cluster_options


@click.group(cls=Group)
def key() -> None:
    """Create, show, export or rotate the cluster key."""


@key.command(examples=["kvorum key create --data /var/lib/kvorum"])
@cluster_options
def create(selector: Selector) -> None:
    """Create cluster.key for a new multi-host cluster.

    Run this once, and copy cluster.key to the data directory of every host. For a cluster on a
    single machine, `kvorum up` creates the key itself.
    """
    data = ClusterHandle.select(selector, use_record=False).data
    file = data / FILE
    if file.exists():
        raise ConfigError(f"{file} already exists: copy it to the data directory of every host")
    data.mkdir(mode=0o700, parents=True, exist_ok=True)
    mark_first_start(data)
    cluster_id = make_key(data).cluster
    report(
        f"created {file} for cluster {cluster_id}\n"
        "Copy it to the data directory of every host, and keep it secret.",
        cluster_id=cluster_id,
        file=str(file),
    )


@key.command(examples=['clerk --endpoints h1:7101 --public-key "$(kvorum key show)" get greeting'])
@cluster_options
def show(selector: Selector) -> None:
    """Print the public key, which remote clients need."""
    cluster = ClusterHandle.select(selector, use_record=False)
    check_directory(cluster)
    public_key = client_port_keys(read_key(cluster.data)).public.hex()
    report(public_key, public_key=public_key)


@key.command(examples=['APP_CLUSTER_KEY="$(kvorum key export --data ./app-data)"'])
@cluster_options
def export(selector: Selector) -> None:
    """Print the secret key, with which embedded nodes join.

    Pass it to `kvorum.open` as `key`. Whoever has it has full access to the cluster.
    """
    secret = export_key(read_key(select_local(selector).data))
    report(secret, key=secret)


@key.command(examples=["kvorum down && kvorum key rotate"])
@cluster_options
def rotate(selector: Selector) -> None:
    """Replace the secret in cluster.key.

    Use this if that file or a disk was stolen. The cluster must be stopped. The public key that
    remote clients use changes too.
    """
    cluster = select_local(selector)
    check_stopped(cluster)
    renew_key(cluster.data)
    step = "Copy it to every host before starting the nodes"
    if deployment.is_deployment(cluster.data):
        deployment.update_host_keys(cluster.data)
        step = f"Delete /var/lib/kvorum/{FILE} on every host, install the files in hosts/ again"
    report(
        f"wrote a new secret to {cluster.data / FILE}\n"
        f"{step}, and give remote clients the new public key from `kvorum key show`."
    )
