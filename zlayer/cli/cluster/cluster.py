"""`zlayer cluster`: the servers that share the cluster's state."""

import asyncio
from pathlib import Path

import click
import msgspec

from zlayer.base.units import format_size
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.families import see_also
from zlayer.cli.node.unit import Unit, stopped_unit
from zlayer.cli.output import Rows, format_table, names_of, output_option, print_for_programs
from zlayer.cli.remote.known_servers import warn_of_unknown_servers
from zlayer.cli.settings.installed import folder_options, installed_config
from zlayer.model.cluster_api import ClusterView, LeaderMove


@click.group(epilog=see_also("cluster"))
def cluster() -> None:
    """The servers that share the cluster's state.

    \b
    Examples:
      zlayer cluster init
      zlayer cluster status
      zlayer cluster force-leader
    """


@cluster.command()
@output_option
def status(output: str) -> int:
    """Show the servers, how many more may fail, and what would happen if a node failed.

    Exits 1 when a server does not answer.

    \b
    Example:
      zlayer cluster status
    """
    raw = connect().raw("GET", "/api/v1/cluster", query={"dependents": True})
    cluster = read_response(raw, ClusterView)
    if not print_for_programs(raw, output, lambda: names_of(cluster.servers)):
        if cluster.store == "sqlite":
            click.echo("one server, which does not share its state: zlayer cluster init lets others join")
            _print_dependents(cluster)
            return 0
        click.echo(format_table(*_servers_table(cluster)))
        spare = cluster.may_fail
        if spare > 0 and cluster.missing_images:
            click.echo(f"do not stop a server yet: {cluster.missing_images}")
        else:
            click.echo(f"{spare} more may fail" if spare >= 0 else "too few servers answer: nothing can be changed")
        if cluster.message:
            click.echo(cluster.message)
        if cluster.authority:
            click.echo(f"the servers' authority: {cluster.authority}")
        _print_dependents(cluster)
        warn_of_unknown_servers(len(cluster.servers))
    return int(any(server.state == "silent" for server in cluster.servers))


def _print_dependents(cluster: ClusterView) -> None:
    rows = [
        ("" if number else node, line)
        for node, dependents in cluster.dependents.items()
        for number, line in enumerate([one.line for one in dependents] or ["nothing stops"])
    ]
    if rows:
        click.echo(f"\n{format_table(('IF THIS FAILS', 'THEN'), rows)}")


def _servers_table(cluster: ClusterView) -> Rows:
    return ("NAME", "ADDRESS", "STATE", "LEADER", "ETCD", "SIZE"), [
        (
            server.name or "-",
            server.host or "-",
            server.state,
            "yes" if server.decides else "",
            server.version or "-",
            format_size(server.size_bytes or None),
        )
        for server in cluster.servers
    ]


@cluster.command("move-leader")
def move_leader() -> None:
    """Let another server become the leader, for example before maintenance of the leader's machine. Services are not
    affected.

    \b
    Example:
      zlayer cluster move-leader
    """
    moved = connect().send("POST", "/api/v1/cluster/move-leader", {}, LeaderMove)
    click.echo(f"{moved.now} is the leader now; before it was {moved.before}")


@cluster.command("rotate-ca", epilog=see_also("cluster rotate-ca"))
def rotate_ca() -> None:
    """Replace the CA by which the servers trust each other, for example after a disk was stolen.

    It takes some seconds per server, and the cluster keeps serving. It waits for servers that do not answer. The CA is
    also replaced automatically a year before it expires. `zlayer certificate rotate-ca` replaces the CA that nodes and
    clients trust.

    \b
    Example:
      zlayer cluster rotate-ca
    """
    connect().send("POST", "/api/v1/cluster/rotate-ca", {}, ClusterView)
    click.echo("the servers' CA is being replaced, one server at a time; progress: zlayer cluster status")


@cluster.command()
@folder_options
@click.option("--advertise", metavar="ADDRESS", help="Where other servers reach this one. [as in its settings]")
def init(data_dir: Path | None, run_dir: Path | None, instance: str | None, advertise: str | None) -> None:
    """Let other servers share this one's state: it moves from a file into etcd. This cannot be undone.

    Containers and the proxy keep running. The systemd unit is stopped for some seconds; without the unit, stop
    `zlayer serve` first. The old file is kept as store.sqlite.before-cluster.

    \b
    Example:
      zlayer cluster init
    """
    from zlayer.cli.node.serve import begin_node_cluster

    config = installed_config(data_dir, run_dir, instance)
    if advertise:
        config = msgspec.structs.replace(config, advertise=(advertise,))
    unit = Unit.of(config)
    with stopped_unit(unit):
        member = asyncio.run(begin_node_cluster(config))
    click.echo(
        f"this server's state is in etcd; others reach it at {member.host}, ports {member.store_port} and "
        f"{member.peer_port}"
    )
    if unit is None:
        click.echo("next: zlayer serve")


@cluster.command("force-leader")
@folder_options
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def force_leader(data_dir: Path | None, run_dir: Path | None, instance: str | None, yes: bool) -> None:
    """Let this server continue alone when most of the others are lost for good.

    Changes that only they had are lost: those of the last moments before they failed. Switch each of them off, and
    never start zlayer there with its old data: two clusters would run the same services. Remove them by `zlayer node rm
    NAME --force`, and let the machines join again.

    \b
    Example:
      zlayer cluster force-leader
    """
    from zlayer.cli.node.serve import force_node_leader

    config = installed_config(data_dir, run_dir, instance)
    confirm("Are all other servers switched off for good? Their newest changes may be lost.", yes=yes)
    unit = Unit.of(config)
    with stopped_unit(unit):
        asyncio.run(force_node_leader(config))
    click.echo("this server has the state alone; next: zlayer node rm NAME --force for each of the others")
    if unit is None:
        click.echo("before that: zlayer serve")
