"""The steps of `zlayer machine add`, for the first machine of a cluster and for further ones."""

import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus

import click
import msgspec

from zlayer.cli.cluster.token import TOKEN_TIMEOUT_S
from zlayer.cli.cluster.upgrade_core import advise, release_key
from zlayer.cli.output import printable
from zlayer.cli.public_address import host_from_here
from zlayer.cli.remote.known_servers import add_servers
from zlayer.cli.remote.machine_core import (
    UPGRADE_CLIENT,
    Visit,
    check_machine,
    check_room_to_compile,
    choose_advertised,
    describe_machine,
    explain_closed_ports,
    is_older_there,
)
from zlayer.cli.remote.machine_firewall import check_firewall
from zlayer.cli.remote.machine_questions import ask_for_terms, equip_builder, offer_builds, offer_messages_and_backups
from zlayer.cli.remote.machine_setup import MachineSetup
from zlayer.cli.remote.machine_trip import running_test_site, visit_ports
from zlayer.cli.remote.release import ReleaseSource
from zlayer.cli.storage import backup_target
from zlayer.client.address import transport_to
from zlayer.client.api_client import ApiClient, ApiError, node_path
from zlayer.client.contexts import Context, edit_contexts, read_contexts
from zlayer.client.ssh_transport import end_logins
from zlayer.client.transport import api_url
from zlayer.errors import ConflictError, DeployFailedError, InvalidError, TimedOutError, UnreachableError, ZlayerError
from zlayer.model.api import LabelRequest, NodeView, SettingView
from zlayer.model.cluster import JOIN_PORT, LINK_PORT, MESH_PORT, OPEN_SERVER_PORTS, SERVER_PORTS
from zlayer.model.cluster_api import ClusterView, NewToken, NodeDetails, NodeSummary, TokenRequest
from zlayer.model.etcd_versions_core import check_joining_version
from zlayer.model.storage.data import BackupTarget

PORTS = {"http_port": 80, "https_port": 443}
TOKEN_LIFE_S = 900.0
READY_TIMEOUT_S = 120.0
MESH_TIMEOUT_S = 20.0
POLL_S = 0.5


class NodeOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options that describe the new node."""

    name: str
    labels: dict[str, str]
    is_server: bool
    ports: dict[str, int]  # the settings http_port and https_port, where the user chose one


def start_cluster(url: str, source: ReleaseSource, options: NodeOptions, context_name: str) -> None:
    """Make the machine the first node of a cluster, and add a context that leads there."""
    with MachineSetup(url, source) as setup:
        _say(setup, describe_machine(setup.machine))
        ports = PORTS | options.ports
        check_machine(setup.machine, (ports["http_port"], ports["https_port"]))
        is_older = is_older_there(setup.machine, setup.version)
        node = setup.machine.node
        if node is not None and node.role == "worker":
            raise ConflictError(
                f"the machine is {node.node}, a worker of another cluster",
                fix="add one of that cluster's servers, which `zlayer status` names there",
            )
        known = read_contexts()
        hosts = known.get(context_name).hosts if context_name in known.names else (url,)
        if node is None and len(hosts) > 1:
            raise ConflictError(
                f"no node runs on the machine, and {context_name} has other servers",
                fix="add --server to let it join them; or start its node there: systemctl start zlayer",
            )
        if node is not None:
            _check_name(node.node, options)
        if node is not None and is_older:
            with closing(ApiClient(transport_to((url,), "", ""))) as earlier:
                _check_turn(earlier, node.node, setup.version)
        check_firewall(setup, _list_public_ports(setup, ports), starts_cluster=node is None)
        if node is None:
            setup.write_settings({**options.ports, **({"node": options.name} if options.name else {})})
        if setup.machine.user != "root":
            setup.allow_user()
        if node is None or not setup.is_current:
            _install(setup, is_started=True)
        if options.labels:
            setup.label(options.labels)
        with edit_contexts() as contexts:
            contexts.put(context_name, Context(hosts=hosts))
            contexts.use(context_name)
        end_logins(url)  # only a new login has the user's new group, and shows that later commands can log in
        with closing(ApiClient(transport_to((url,), "", ""))) as cluster:
            name = _read_name(cluster, context_name)
            equip_builder(setup, cluster.get(node_path(name), NodeDetails).node.labels)
            _try_machine(setup, cluster, name)
            _say(setup, f'ready. Context "{context_name}" leads there, by ssh')
            ask_for_terms(setup)
            offer_builds(setup, cluster)
            offer_messages_and_backups(cluster)
    click.echo("next: zlayer ship, in a folder with a Dockerfile, or with an app for Node.js, Python or Go")


def join_cluster(url: str, source: ReleaseSource, options: NodeOptions, cluster: ApiClient, context_name: str) -> None:
    """Make the machine another node of the cluster, or upgrade it if it is one."""
    if options.ports:
        raise InvalidError(
            "all nodes of a cluster have the same public ports", fix="leave out --http-port and --https-port"
        )
    try:
        nodes = cluster.get("/api/v1/nodes", list[NodeSummary])
    except UnreachableError as exc:
        fix = f"{exc.fix}. If that cluster is lost, start another for its recovery: zlayer machine add {url} --new"
        raise UnreachableError(exc.what, where=exc.where, why=exc.why, fix=fix) from exc
    settings = {setting.name: setting for setting in cluster.get("/api/v1/settings", list[SettingView])}
    with MachineSetup(url, source) as setup:
        _say(setup, describe_machine(setup.machine))
        ports = [int(str(settings[name].value)) for name in PORTS]
        check_machine(setup.machine, ports)
        is_older = is_older_there(setup.machine, setup.version)
        _warn_of_folder_targets(cluster)
        own = setup.machine.node
        member = next((node for node in nodes if own is not None and node.id == own.id), None)
        if member is not None:
            check_firewall(setup, ports, starts_cluster=False)
            _update_member(setup, options, cluster, member, is_older=is_older)
            _try_machine(setup, cluster, member.name)
            if member.role == "server":
                _remember_server(setup, cluster, member.name, context_name)
            _say(setup, f"is {member.name} in {context_name}")
            return
        _check_servers(nodes, setup.version)
        check_firewall(setup, ports, starts_cluster=False)
        if options.is_server:
            _prepare_server(setup, cluster, nodes)
            setup.write_settings(
                {name: settings[name].value for name in settings if _is_for_all_servers(settings[name])}
            )
        if not setup.is_current:
            _install(setup, is_started=False)
        if options.is_server:
            setup.install_etcd()
        name = _join(setup, options, cluster)
        _await_ready(cluster, name)
        _say(setup, f"joined {context_name} as {name}")
        equip_builder(setup, options.labels)
        _check_mesh(setup, name)
        _try_machine(setup, cluster, name)
        if options.is_server:
            _remember_server(setup, cluster, name, context_name)


def _list_public_ports(setup: MachineSetup, chosen: Mapping[str, int]) -> list[int]:
    """Return the ports for HTTP and HTTPS: a running node keeps its own."""
    if setup.machine.node is not None:
        with suppress(ZlayerError):  # the first releases cannot list their settings
            settings = setup.read_settings()
            return [int(str(settings[name].value)) for name in PORTS]
    return [chosen[name] for name in PORTS]


def _warn_of_folder_targets(cluster: ApiClient) -> None:
    """Warn of backup targets that may exist on one machine only: each node writes its own services' backups."""
    for target in cluster.get(backup_target.PATH, list[BackupTarget]):
        if target.address.startswith("/"):
            click.echo(
                f"warning: the backup target {target.name} is the folder {printable(target.address)}. All nodes must "
                "share it. Mount it on this machine, too, or use a bucket: zlayer backup target add",
                err=True,
            )


def _remember_server(setup: MachineSetup, cluster: ApiClient, name: str, context_name: str) -> None:
    """Let the context lead to this server, too."""
    if context_name not in read_contexts().names:
        return
    if cluster.transport.where.startswith("ssh://"):
        if setup.machine.user != "root":
            setup.allow_user()
            _await_ready(cluster, name)
        add_servers(context_name, [setup.url])
    elif cluster.is_remote and (listen := str(setup.read_settings()["api_listen"].value or "")):
        hosts = filter(None, (host_from_here(setup.url).strip("[]"), *setup.read_addresses()))
        add_servers(context_name, [api_url(host, int(listen.rpartition(":")[2])) for host in hosts])


def _read_name(cluster: ApiClient, context_name: str) -> str:
    """Return the name of the node to which the new context leads. Raises UnreachableError."""
    try:
        return cluster.get("/api/v1/node", NodeView).node
    except ZlayerError as exc:
        raise UnreachableError(
            f'zlayer is installed, but the context "{context_name}" does not work',
            where=exc.where,
            why=": ".join(filter(None, (exc.what, exc.why))),
            fix=exc.fix,
        ) from exc


def _try_machine(setup: MachineSetup, cluster: ApiClient, name: str) -> None:
    """Start a container on the node and request it from here. Warn of closed ports, and store the public address of a
    machine behind NAT.

    Raises ZlayerError if the container does not start, unless the node runs other containers or the cluster's rules
    refuse it.
    """
    node = cluster.get(node_path(name), NodeDetails).node
    if node.is_drained or node.is_cordoned or node.service:
        _say(setup, "not tried, because it accepts no other containers")
        return
    settings = setup.read_settings()
    ports = {setting.removesuffix("_port"): int(str(settings[setting].value)) for setting in PORTS}
    server = host_from_here(setup.url)
    try:
        with (
            _progress(setup, "starting a container, and requesting it from here" if server else "starting a container"),
            running_test_site(cluster, node, setup.read_test_program()) as host,
        ):
            visits = visit_ports(server, ports, host) if server else []
            # The node checks only the ports that sites use.
            firewall = setup.read_node().checks.get("public ports", "") if any(one.problem for one in visits) else ""
    except (ApiError, DeployFailedError, TimedOutError) as exc:
        is_refused = isinstance(exc, ApiError) and exc.status < HTTPStatus.INTERNAL_SERVER_ERROR
        if not (is_refused or node.replicas):
            raise
        click.echo(f"warning: the test container did not start: {printable(str(exc))}", err=True)
        return
    if not server:
        _say(setup, "its ports are not tried, because ssh reaches it through another machine or a forwarded port")
    if warning := explain_closed_ports(visits, firewall, setup.login, has_sudo=setup.machine.root == "sudo"):
        click.echo("\n".join(map(printable, warning.splitlines())), err=True)
    if any(not visit.problem for visit in visits):
        _store_address(setup, cluster, name, visits)


def _store_address(setup: MachineSetup, cluster: ApiClient, name: str, visits: Sequence[Visit]) -> None:
    """Let a node behind NAT know its public address, which DNS records, URLs and join tokens need."""
    own = setup.read_addresses()
    if (addresses := choose_advertised(own, visits)) and setup.advertise(addresses):
        _await_ready(cluster, name)
        _say(setup, f"is behind NAT: its setting `advertise` now has {', '.join(addresses[len(own) :])}")


def _join(setup: MachineSetup, options: NodeOptions, cluster: ApiClient) -> str:
    """Let the machine join by a token of its own, and return its name in the cluster."""
    request = TokenRequest(ttl_s=TOKEN_LIFE_S, is_server=options.is_server)
    token = cluster.send("POST", "/api/v1/tokens", request, NewToken, timeout_s=TOKEN_TIMEOUT_S)
    try:
        _check_ports(setup, token, is_server=options.is_server)
        return setup.join(token.token, name=options.name, labels=options.labels, is_server=options.is_server)
    except BaseException:
        with suppress(ZlayerError):
            cluster.raw("DELETE", f"/api/v1/tokens/{token.id}")
        raise


def _update_member(
    setup: MachineSetup, options: NodeOptions, cluster: ApiClient, member: NodeSummary, *, is_older: bool
) -> None:
    """Upgrade a node of the cluster if its release is older, and set its labels."""
    _check_name(member.name, options)
    if options.is_server and member.role == "worker":
        raise ConflictError(
            f"{member.name} is a worker of the cluster already",
            fix=f"zlayer node rm {member.name}, `zlayer uninstall` there, and repeat this command",
        )
    if is_older:
        _check_turn(cluster, member.name, setup.version)
    if not setup.is_current:
        _install(setup, is_started=True)
        _await_ready(cluster, member.name)
    equip_builder(setup, member.labels | options.labels)
    if any(member.labels.get(label) != value for label, value in options.labels.items()):
        cluster.send("POST", node_path(member.name, "/labels"), LabelRequest(labels=dict(options.labels)), NodeDetails)


def _install(setup: MachineSetup, *, is_started: bool) -> None:
    text = f"installing {setup.version} ({setup.archive.size_bytes / 1e6:.0f} MB)"
    if setup.is_compiled and not setup.is_current:
        check_room_to_compile(setup.machine)
        text = f"compiling and installing {setup.version}, which takes some minutes"
    with _progress(setup, text):
        setup.install(is_started=is_started)


def _prepare_server(setup: MachineSetup, cluster: ApiClient, nodes: Sequence[NodeSummary]) -> None:
    """Check that the machine can become a server. Then let the cluster's only server share its state, if it does not
    yet. Raises UnreachableError, JoinRefusedError, and ConflictError without a terminal, at which the user can agree.
    """
    view, url = cluster.get("/api/v1/cluster", ClusterView), cluster.transport.where
    server = next((node.name for node in nodes if node.role == "server"), "the server")
    if view.store == "sqlite" and not (url.startswith("ssh://") and sys.stdin.isatty()):
        raise ConflictError(
            "no other server can join yet",
            why=f"{server} keeps the cluster's state in a local file",
            fix="repeat this at a terminal, which offers to change that; or " * url.startswith("ssh://")
            + f"on {server}, as root: apt-get install -y etcd-server && zlayer cluster init",
        )
    if len(view.servers) > 1:  # these members keep their addresses
        for member in view.servers:
            _check_way(setup, [member.host] if member.state != "silent" else [])
    else:
        token = cluster.send(
            "POST", "/api/v1/tokens", TokenRequest(ttl_s=TOKEN_LIFE_S), NewToken, timeout_s=TOKEN_TIMEOUT_S
        )
        cluster.raw("DELETE", f"/api/v1/tokens/{token.id}")  # only its addresses and its cluster are needed
        _check_way(setup, [place.rpartition(":")[0].strip("[]") for place in token.servers])
    if not (setup.is_current or setup.is_compiled):  # an archive may bring its own etcd
        _install(setup, is_started=False)
    if view.store != "sqlite":
        check_joining_version([member.version for member in view.servers], setup.read_etcd_version())
        return
    if setup.is_current:
        setup.check_no_server(token.token)
    with setup.of_other(url) as first:
        check_joining_version([first.read_etcd_version()], setup.read_etcd_version())
        _check_way(first, [*setup.list_link_addresses(), *filter(None, [host_from_here(setup.url).strip("[]")])])
        question = f"{server} keeps the state in a file. Move it into etcd, which servers share? This cannot be undone."
        click.confirm(question, abort=True, prompt_suffix=" ")
        with _progress(first, "moving the state into etcd"):
            first.share_state()


def _check_way(setup: MachineSetup, hosts: Sequence[str]) -> None:
    """Raise UnreachableError unless all ports of a server pass to one of these addresses of another machine."""
    if closed := min(setup.find_filtered(hosts, SERVER_PORTS).values(), key=len, default=None):
        raise UnreachableError(
            f"{setup.host} does not reach the other server at {' and '.join(f'{port}/tcp' for port in closed)}",
            where=", ".join(dict.fromkeys(hosts)),
            why="usually the provider's firewall is closed",
            fix=OPEN_SERVER_PORTS,
        )


def _is_for_all_servers(setting: SettingView) -> bool:
    """Return whether a new server gets the setting: any server may order certificates, and answer laptops and CI jobs.
    Files and the first server's addresses are not copied."""
    if setting.name == "api_listen":
        return str(setting.value).startswith(("0.0.0.0:", "[::]:"))
    is_file = setting.name in ("acme_ca_bundle", "acme_eab_file")
    return setting.name.startswith("acme_") and not is_file and bool(setting.origin)


def _check_name(name: str, options: NodeOptions) -> None:
    if options.name and options.name.lower() != name.lower():
        raise ConflictError(f"the machine is the node {name}", why="a node keeps its name", fix="leave out --name")


def _check_servers(nodes: Sequence[NodeSummary], version: str) -> None:
    """Raise ConflictError when a server has a newer release than the machine would get."""
    for node in nodes:
        if node.role == "server" and release_key(node.version) > release_key(version):
            raise ConflictError(
                f"{node.name} has zlayer {node.version}, which is newer than {version}",
                fix=UPGRADE_CLIENT,
            )


def _check_turn(cluster: ApiClient, name: str, version: str) -> None:
    """Raise ConflictError when another node is upgraded before this one, or none may be restarted now."""
    nodes = cluster.get("/api/v1/nodes", list[NodeSummary])
    advice = advise(nodes, cluster.get("/api/v1/cluster", ClusterView), version)
    if advice.obstacle:
        raise ConflictError(f"{name} cannot be upgraded now", why=advice.obstacle, fix=f"zlayer upgrade --to {version}")
    if advice.next and advice.next != name:
        raise ConflictError(
            f"{advice.next} is upgraded before {name}",
            why="servers come first, the leader last among them",
            fix=f"the same command with the address of {advice.next}",
        )


def _check_ports(setup: MachineSetup, token: NewToken, *, is_server: bool) -> None:
    """Raise UnreachableError when the machine reaches no server at one of the cluster's TCP ports."""
    hosts = [server.rpartition(":")[0] for server in token.servers]
    closed = setup.closed_ports([f"{host}:{port}" for host in hosts for port in (JOIN_PORT, LINK_PORT)])
    if closed:
        ports = f"{JOIN_PORT}/tcp, {LINK_PORT}/tcp and {MESH_PORT}/udp"
        raise UnreachableError(
            f"the machine does not reach the cluster at {' and '.join(f'{port}/tcp' for port in closed)}",
            where=", ".join(hosts),
            why="usually the provider's firewall is closed",
            fix=OPEN_SERVER_PORTS if is_server else f"open {ports} between the machines, and repeat this command",
        )


def _check_mesh(setup: MachineSetup, name: str) -> None:
    """Raise UnreachableError when the other nodes do not answer through the encrypted network."""
    deadline = time.monotonic() + MESH_TIMEOUT_S
    while True:
        # On a slow machine, a check takes longer than the timeout, and may start before the network is up.
        is_last = time.monotonic() > deadline
        problem = setup.mesh_problem()
        if problem is None:
            return
        if is_last:
            is_closed = problem.name == "other nodes"
            raise UnreachableError(
                f"{name} joined, but its containers do not reach those of other nodes",
                why=f"{problem.found}{f': usually the provider closes {MESH_PORT}/udp' if is_closed else ''}",
                fix=problem.fix,
            )
        time.sleep(POLL_S)


def _await_ready(cluster: ApiClient, name: str) -> None:
    """Return when the node reports to the cluster. Retries while the server that answers restarts.

    Raises TimedOutError.
    """
    deadline = time.monotonic() + READY_TIMEOUT_S
    why = ""
    while time.monotonic() < deadline:
        try:
            [node] = [node for node in cluster.get("/api/v1/nodes", list[NodeSummary]) if node.name == name]
        except (ApiError, UnreachableError) as exc:
            if isinstance(exc, ApiError) and exc.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
            why = str(exc)
        else:
            if node.state == "ready":
                return
            why = node.message or f"it is {node.state}"
        time.sleep(POLL_S)
    raise TimedOutError(f"{name} is not ready after {READY_TIMEOUT_S:g} s", why=why, fix=f"zlayer node describe {name}")


@contextmanager
def _progress(setup: MachineSetup, text: str) -> Iterator[None]:
    """Print what is done while the block runs, and then how long it took."""
    began = time.monotonic()
    click.echo(f"{setup.host}  {text} ... ", nl=False)
    try:
        yield
    except BaseException:
        click.echo("failed")
        raise
    click.echo(f"done in {time.monotonic() - began:.0f} s")


def _say(setup: MachineSetup, text: str) -> None:
    click.echo(f"{setup.host}  {text}")
