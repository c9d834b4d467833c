"""Converts a project of a Docker host to a deployment file, with the files of this machine."""

import contextlib
import json
import re
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

import msgspec

from zlayer.cli.docker.compose_core import Facts, router_name, to_compose
from zlayer.cli.docker.inspected import Container, Host
from zlayer.cli.docker.kamal_core import KamalService, kamal_labels
from zlayer.cli.docker.mounts_core import find_nested, is_inside, list_users
from zlayer.cli.docker.networks_core import describe_networks, describe_outside_calls
from zlayer.cli.docker.projects_core import Grouped, Project, list_outsiders, network_names, program
from zlayer.cli.spec.files import list_names, read_if_exists
from zlayer.config import SpecLimits
from zlayer.convert import Converted, Disk, convert
from zlayer.model.deployment import Deployment
from zlayer.spec import parse

_FILE = "/docker-host/compose.yaml"  # exists only for the converter
_PLATFORMS = ("/data/coolify", "/etc/dokploy")  # folders with the data of their projects
_LISTENING = {"tcp": "0A", "udp": "07"}  # states in /proc/net: TCP_LISTEN; TCP_CLOSE, which means not connected
_LOOPBACK = re.compile(r"(?:0{16}F{4}0{4})?[0-9A-F]{6}7F|0{24}01000000")  # 127.0.0.0/8, also within IPv6; ::1
_NOT_ASCII = re.compile(r"[^\x00-\x7e]")
_ROUTE_FILES = (".yml", ".yaml", ".toml")


class Planned(msgspec.Struct, frozen=True):
    """A project with its deployment file. `remarks`: what the new services do not do, or do differently."""

    project: Project
    converted: Converted
    facts: Facts
    remarks: tuple[str, ...]


def plan_project(project: Project, grouped: Grouped, host: Host) -> Planned:
    """Return the deployment file of a project. Raises SpecError when nothing of it can run on zlayer."""
    facts = Facts(host, {one.id: ports for one in project.containers if (ports := listening_ports(one)) is not None})
    facts = msgspec.structs.replace(facts, routes=_read_kamal_routes(grouped.routers, project))
    converted = _convert(project, grouped.routers, facts)
    draft = read_deployment(converted.text)
    outsiders = list_outsiders(project, grouped, host.containers)
    # The deployment gets the project's own folders as volumes, so that they can move with it
    own = [folder for folder in list_host_folders(draft) if _is_own(folder, project)]
    shared = {folder for pair in find_nested(own, [one.container for one in project.members]) for folder in pair}
    shared |= {folder for folder in own if list_users(folder, project.containers, outsiders)}
    reachable = {name for name, service in draft.services.items() if service.rtype == "service"}
    facts = msgspec.structs.replace(facts, copied={*own} - shared, reachable=reachable)
    converted = _convert(project, grouped.routers, facts)
    of_routers = tuple(f"services.{router_name(router)}." for router in grouped.routers)
    remarks = [
        *project.left_out,
        *(
            f"{remark.place}: {remark.text}".removeprefix(": ")
            for remark in converted.remarks
            if not f"{remark.place}.".startswith(of_routers)
        ),
        *(f"{folder} is not copied, because other containers use files in it, too" for folder in sorted(shared)),
        *describe_networks(project, host.networks),
        *describe_outside_calls(project, outsiders),
    ]
    return Planned(project, converted, facts, tuple(dict.fromkeys(remarks)))


def find_routed_by_files(grouped: Grouped) -> set[str]:
    """Return the projects to which the configuration files of Traefik send requests. Dokploy's apps have no labels."""
    hosts: set[str] = set()
    for mount in (mount for router in grouped.routers if program(router) == "traefik" for mount in router.mounts):
        with contextlib.suppress(OSError):
            for path in (mount.source, *(f"{mount.source}/{name}" for name in list_names(mount.source) or ())):
                raw = read_if_exists(path) if path.endswith(_ROUTE_FILES) else None
                hosts.update(re.findall(r"://([\w.-]+)", (raw or b"").decode(errors="replace")))
    return {
        name
        for name, project in grouped.projects.items()
        if any(not hosts.isdisjoint(network_names(container)) for container in project.containers)
    }


def read_deployment(text: str | bytes, source: str = "file") -> Deployment:
    """Return the deployment that a file declares. Raises SpecError."""
    return parse(text, source=source, limits=SpecLimits(), folder="/").require()


def _convert(project: Project, routers: Sequence[Container], facts: Facts) -> Converted:
    unread = {"kamal-proxy"}  # its routes are labels now
    if any("coolify.managed" in one.labels for one in project.containers):
        unread.add("caddy-docker-proxy")  # the labels for Traefik say the same
    known = [router for router in routers if program(router) not in unread]
    # YAML contains JSON. Each key needs its own line, because the converter merges equal remarks about one line
    text = json.dumps(to_compose(project, known, facts), indent=1, ensure_ascii=False)
    text = _NOT_ASCII.sub(lambda match: f"\\U{ord(match[0]):08x}", text)  # YAML lacks JSON's surrogate pairs
    disk = Disk(lambda path: text.encode() if path == _FILE else read_if_exists(path), list_names)
    return convert((_FILE,), disk, {}, moves_passwords=True)


def list_host_folders(deployment: Deployment) -> Iterator[str]:
    """Yield the folders of the node that the services mount."""
    for service in deployment.services.values():
        yield from (volume.host for volume in service.volumes if volume.host is not None)


def _read_kamal_routes(routers: Sequence[Container], project: Project) -> dict[str, dict[str, str]]:
    """Return labels for Traefik that say what kamal-proxy does, by the ID of the container that it serves."""
    places = [mount.source for one in routers for mount in one.mounts if mount.destination.endswith("/kamal-proxy")]
    found: dict[str, dict[str, str]] = {}
    for place in places:
        raw = read_if_exists(f"{place}/kamal-proxy.state")
        with contextlib.suppress(msgspec.DecodeError):
            services = msgspec.json.decode(raw or b"[]", type=list[KamalService])
            for one in project.containers:
                names = {one.id[:12], one.short_name, *(network.ip_address for network in one.networks.values())}
                for service in services:
                    ports = [target.rpartition(":") for target in service.targets]
                    if port := next((port for host, _, port in ports if host in names), None):
                        found[one.id] = kamal_labels(service, int(port) if port.isdigit() else 80)
    return found


def _is_own(folder: str, project: Project) -> bool:
    return any(is_inside(folder, parent) for parent in (*project.folders, *_PLATFORMS))


def listening_ports(container: Container) -> Collection[str] | None:
    """Return the ports on which a container listens for others, such as `80/tcp`; None if that is unknown."""
    if not container.state.pid or container.host_config.network_mode == "host":
        return None
    process = Path(f"/proc/{container.state.pid}")
    ports: set[str] = set()
    with contextlib.suppress(OSError, ValueError, IndexError):
        if container.id not in (process / "cgroup").read_text():
            return None  # Docker runs in another PID namespace, so this is some other process
        for kind, listening in _LISTENING.items():
            for name in (kind, f"{kind}6"):
                for line in (read_if_exists(f"{process}/net/{name}") or b"").decode().splitlines()[1:]:
                    _, local, _, state = line.split()[:4]
                    address, _, port = local.partition(":")
                    if state == listening and not _LOOPBACK.fullmatch(address):
                        ports.add(f"{int(port, 16)}/{kind}")
        return ports
    return None
