"""`zlayer node`: lists, drains, labels and removes nodes of the cluster, and sets this node's runtime."""

import asyncio
import time
from pathlib import Path
from urllib.parse import quote

import click
import msgspec

from zlayer.cli.cluster.draining import POLL_S, await_departure, read_dependents
from zlayer.cli.cluster.draining import drain as drain_node
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import Rows, format_age, names_of, output_option, print_response, printable, slashed_name
from zlayer.cli.parameters import DURATION
from zlayer.cli.remote.known_servers import forget_server
from zlayer.cli.settings.installed import installed_config
from zlayer.cli.status.standbys import describe_takeovers
from zlayer.cli.tables import nodes_table
from zlayer.client.api_client import ApiClient, ApiError, node_path
from zlayer.errors import TimedOutError
from zlayer.model.api import LabelRequest, NodeView
from zlayer.model.cluster_api import ClusterView, NodeDetails, NodeSummary, check_no_only_data

REMOVAL_TIMEOUT_S = 90.0  # the response waits until a server has lost its vote


@click.group(cls=AliasGroup, epilog=see_also("node"))
def node() -> None:
    """List, drain, label and remove nodes of the cluster.

    Without NAME, a command applies to the node on which you run it.

    \b
    Examples:
      zlayer node ls
      zlayer node drain web-2
      zlayer node label disk=ssd
      zlayer node rm web-2
      zlayer node set-runtime containerd
    """


@node.command("ls")
@output_option
def list_nodes(output: str) -> None:
    """List the nodes of the cluster, with the CPU, memory and disk space that each machine uses.

    \b
    Example:
      zlayer node ls
    """
    print_response(connect().raw("GET", "/api/v1/nodes"), output, list[NodeSummary], nodes_table, names_of)


@node.command()
@click.argument("name")
@output_option
def describe(name: str, output: str) -> None:
    """Show the node NAME: what its machine uses, its replicas, volumes and problems.

    \b
    Example:
      zlayer node describe web-2
    """
    print_response(
        connect().raw("GET", node_path(name)), output, NodeDetails, _details_table, lambda data: [data.node.name]
    )


@node.command()
@click.argument("name", required=False)
@click.option("--wait/--no-wait", default=True, show_default=True, help="Wait until containers and visitors have left.")
@click.option(
    "--timeout", type=DURATION, default="5m", show_default=True, help="Exit 124 if containers are left by then."
)
@click.option("--force", is_flag=True, help="Stop the replicas now, also without a ready successor or standby.")
@click.option(
    "-y",
    "--yes",
    is_flag=True,
    envvar="ZLAYER_AUTO_CONFIRM",
    help="Do not ask, even if a service has no other replica.",
)
def drain(name: str | None, wait: bool, timeout: float, force: bool, yes: bool) -> None:
    """Move the replicas of a node to other nodes, and keep new ones away until `zlayer node undrain`.

    Each replica serves until its successor is ready. A replica whose data is on the node, or that no other node can
    run, stops until `undrain`. Deployments are not changed, and the node stays drained when it restarts.

    A PostgreSQL with a standby serves until that takes over. With `dns: auto`, the node's address leaves the records,
    and the command waits for their TTL if that ends within two minutes and --timeout.

    \b
    Examples:
      zlayer node drain
      zlayer node drain web-2 --no-wait
    """
    client = connect()
    own_name = client.get("/api/v1/node", NodeView).node if name is None else ""
    node_name = name or own_name
    deadline = time.monotonic() + timeout
    is_empty = drain_node(client, node_name, timeout if wait else 0.0, yes=yes or force, is_forced=force)
    while wait and own_name and (left := client.get("/api/v1/node", NodeView).containers):
        if time.monotonic() > deadline:
            raise TimedOutError(f"{left} containers are left on {own_name} after {timeout:g} s", fix="zlayer status")
        time.sleep(POLL_S)
    if is_empty:
        shown_name = client.get(node_path(node_name), NodeDetails).node.name
        if wait and timeout:
            await_departure(client, shown_name, deadline)
        elif any(one.kind == "host" and (one.is_leaving or one.left_s) for one in read_dependents(client, shown_name)):
            click.echo(
                f"the address of {shown_name} leaves DNS; for the end of the TTL: zlayer cluster status", err=True
            )
    state = "does not report. Other nodes replace its replicas where they can."
    if is_empty:
        state = "is drained" if wait else "is being drained"
    click.echo(f"{node_name} {state}")


@node.command()
@click.argument("name", required=False)
def undrain(name: str | None) -> None:
    """Let a drained or cordoned node accept replicas again. Replicas that waited for the node start automatically.

    \b
    Examples:
      zlayer node undrain
      zlayer node undrain web-2
    """
    if name is None:
        node_name = connect().send("POST", "/api/v1/node/undrain", {}, NodeView).node
    else:
        node_name = connect().send("POST", node_path(name, "/undrain"), {}, NodeDetails).node.name
    click.echo(f"{node_name} accepts replicas again")


@node.command("confirm")
@click.option(
    "--branch", metavar="ID", help="Instead, settle a fork of the backups: this server's branch is production."
)
def confirm_state(branch: str | None) -> None:
    """Accept a state that was restored from a backup, or is older than the one that this node knew.

    Before that, the containers on this node keep running unchanged, and `zlayer status` shows the reason. Afterwards,
    the node removes containers that the restored state does not contain.

    \b
    Examples:
      zlayer node confirm
      zlayer node confirm --branch original
    """
    if branch is not None:
        if not branch.isalnum():
            raise click.UsageError(f"{branch!r} is not the ID of a branch; `zlayer status` names it")
        settled = connect().send("POST", f"/api/v1/backup-branches/{quote(branch)}/confirm", {}, dict[str, str])
        click.echo(
            f"Recoveries take the branch {branch}. The backups of {settled['superseded']} stay at their targets."
        )
        return
    answer = connect().send("POST", "/api/v1/node/confirm", {}, dict[str, str])
    click.echo(f"{answer['node']} follows its servers again. The reason for the wait was: {answer['confirmed']}")


@node.command()
@click.argument("name", required=False)
def cordon(name: str | None) -> None:
    """Place no more replicas on a node until `zlayer node undrain`. Replicas that run there stay.

    \b
    Example:
      zlayer node cordon web-2
    """
    client = connect()
    name = name or client.get("/api/v1/node", NodeView).node
    node = client.send("POST", node_path(name, "/cordon"), {}, NodeDetails).node
    click.echo(f"{node.name} gets no new replicas; its {node.replicas} replicas keep running")


@node.command()
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def lost(name: str, yes: bool) -> None:
    """Declare that the node NAME is switched off, so that its replicas start on other nodes now.

    This includes replicas that must never run twice. Replicas with a named volume wait for the node. The node stays in
    the cluster, and accepts replicas again when it reports.

    \b
    Example:
      zlayer node lost web-2
    """
    _show_standbys(name)
    confirm(f"Is {name!r} switched off? Replicas that still run there would run twice.", yes=yes)
    node = connect().send("POST", node_path(name, "/lost"), {}, NodeDetails).node
    click.echo(f"{node.name} is declared lost until it reports again")


def _show_standbys(node: str) -> None:
    """Print how current the standbys are that replace the data of a node."""
    for line in describe_takeovers(connect(), node):
        click.echo(printable(line), err=True)


def _list_other_members(client: ApiClient, name: str) -> list[str]:
    """Return the other servers that store the state. After a recovery, the lost servers are nodes, but no members."""
    try:
        members = client.get("/api/v1/cluster", ClusterView).servers
    except ApiError:  # the removal reports what is wrong with the store
        return []
    return sorted(member.name for member in members if member.name and member.name != name)


@node.command("rm")
@click.argument("name")
@click.option("--force", is_flag=True, help="Also if the node does not report, or has the only copy of a volume.")
@click.option(
    "--timeout", type=DURATION, default="5m", show_default=True, help="Exit 124 if containers are left by then."
)
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def remove(name: str, force: bool, timeout: float, yes: bool) -> None:
    """Remove the node NAME from the cluster: drain it first, then refuse its connections.

    When the command returns, you can switch the machine off. If the node does not report, switch it off first and use
    --force: it may still run containers.

    \b
    Examples:
      zlayer node rm web-2
      zlayer node rm web-3 --force
    """
    client = connect()
    details = client.get(node_path(name), NodeDetails)
    node = details.node
    _show_standbys(node.name)
    servers = [other.name for other in client.nodes() if other.role == "server" and other.id != node.id]
    is_running = node.state in ("ready", "behind")
    if is_running and force:
        click.echo(
            printable(f"warning: {node.name} still runs, at {', '.join(details.addresses) or 'its address'}"), err=True
        )
    voters = _list_other_members(client, node.name) if node.role == "server" and len(servers) >= 2 else ()
    if len(voters) == 2:  # etcd cannot take a vote back
        text = f"afterwards, the cluster needs both {' and '.join(voters)} to deploy, replace or fail over"
        click.echo(printable(f"warning: {text}. Add a third server: zlayer machine add --server root@HOST"), err=True)
    confirm(f"Remove node {node.name!r} with {node.replicas} replicas from the cluster?", yes=yes)
    deadline = time.monotonic() + timeout
    if is_running and servers:
        if not force:  # before the drain stops the services of these volumes
            check_no_only_data(node.name, details.only_volumes)
        if drain_node(client, name, timeout, yes=True):
            await_departure(client, node.name, deadline, needs_images=not force)
    is_answering = client.get("/api/v1/node", NodeView).node == node.name
    client.raw("DELETE", node_path(name), query={"force": force}, timeout_s=REMOVAL_TIMEOUT_S)
    if node.role == "server":
        forget_server(details.addresses, client.transport.where if is_answering else "")
    click.echo(f"{node.name} removed; to remove zlayer from the machine, run there: zlayer uninstall")


@node.command()
@click.argument("labels", nargs=-1, required=True, metavar="[NAME] KEY=VALUE|KEY-...")
def label(labels: tuple[str, ...]) -> None:
    """Set labels of a node, for `placement.node_selector`; KEY- removes one.

    Labels apply when a replica is placed; running replicas stay where they are. The node keeps its labels after a
    restart.

    \b
    Examples:
      zlayer node label disk=ssd zone=cellar
      zlayer node label web-2 zone-
    """
    name, *changes = labels
    if not changes or "=" in name or name.endswith("-"):
        request = LabelRequest(labels=dict(map(_parse_label_change, labels)))
        own_node = connect().send("POST", "/api/v1/node/labels", request, NodeView)
        name, new_labels = own_node.node, own_node.labels
    else:
        request = LabelRequest(labels=dict(map(_parse_label_change, changes)))
        other_node = connect().send("POST", node_path(name, "/labels"), request, NodeDetails).node
        name, new_labels = other_node.name, other_node.labels
    text = ", ".join(f"{key}={value}" for key, value in new_labels.items())
    click.echo(f"{name}: {text or 'no labels'}")


def _parse_label_change(text: str) -> tuple[str, str | None]:
    """Return the label and its new value; None removes the label. Raises click.UsageError."""
    key, equals_sign, value = text.partition("=")
    if equals_sign:
        return key.strip(), value.strip()
    if not key.endswith("-") or key == "-":
        raise click.UsageError(f"{text!r} is neither KEY=VALUE nor KEY- (which removes a label)")
    return key[:-1], None


def _details_table(data: NodeDetails) -> Rows:
    """Return a table with one row per property."""
    headings, (cells,) = nodes_table([data.node])
    rows = [(heading.lower(), cell) for heading, cell in zip(headings, cells, strict=True) if cell not in ("", "-")]
    if data.started_at:
        rows.append(("uptime", format_age(data.started_at)))
    rows.append(("containers", data.container_range))
    rows += [("reached at", address) for address in data.addresses]
    rows += [("replica", slashed_name(replica)) for replica in data.replicas]
    rows += [("volume", volume) for volume in data.volumes]
    rows += [("problem", problem) for problem in data.problems]
    return ("PROPERTY", "VALUE"), rows


@node.command("set-runtime")
@click.argument("runtime", type=click.Choice(["auto", "oci", "containerd"]))
@click.option("--oci-binary", type=click.Choice(["auto", "runc", "crun"]), default="auto", show_default=True)
@click.option("--containerd-socket", envvar="ZLAYER_CONTAINERD_SOCKET", help="[as the node had it]")
@click.option("--data-dir", type=click.Path(path_type=Path), envvar="ZLAYER_DATA_DIR", help="[as the unit has it]")
@click.option("--run-dir", type=click.Path(path_type=Path), envvar="ZLAYER_RUN_DIR", help="[as the node had it]")
@click.option("--instance", envvar="ZLAYER_INSTANCE", help="[as the node had it]")
def set_runtime(
    runtime: str,
    oci_binary: str,
    containerd_socket: str | None,
    data_dir: Path | None,
    run_dir: Path | None,
    instance: str | None,
) -> None:
    """Set this node's container runtime. First run `zlayer node drain` and stop `zlayer serve`.

    A node chooses its runtime at its first start and keeps it, because one runtime does not see another's containers.

    \b
    Examples:
      zlayer node set-runtime containerd
      zlayer node set-runtime oci --oci-binary crun
    """
    from zlayer.cli.node.serve import set_node_runtime

    config = installed_config(data_dir, run_dir, instance, containerd_socket)
    config = msgspec.structs.replace(config, runtime=runtime, oci_binary=oci_binary)
    click.echo(f"this node's container runtime: {asyncio.run(set_node_runtime(config))}")
