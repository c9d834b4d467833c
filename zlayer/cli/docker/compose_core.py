"""Describes the containers of a project as a compose file, which `zlayer.convert` converts.

Settings that come from the image are left out, since the image keeps them.
"""

import posixpath
import re
import signal
from collections.abc import Collection, Mapping
from pathlib import PurePosixPath
from typing import Any

import msgspec

from zlayer.cli.docker.inspected import SHORT_ID_CHARS, Container, Healthcheck, Host, Image, Mount, Program
from zlayer.cli.docker.mounts_core import is_anonymous
from zlayer.cli.docker.projects_core import SERVICE, Member, Project, depends_on, network_names
from zlayer.cli.docker.settings_core import other_keys
from zlayer.convert import deployment_name, service_name
from zlayer.spec.reference import BUILT_REGISTRY

_OWN_LABELS = re.compile(r"com\.docker\.|io\.podman\.|coolify\.|org\.opencontainers\.|desktop\.docker\.io|maintainer$")
_KAMAL_LABELS = frozenset({"service", "role", "destination"})
_NOT_OPTIONS = ("host", "none")
_IMAGE_ID = re.compile(r"(?:sha256:)?[0-9a-f]{12,64}")
_HOST_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_.-]*[A-Za-z0-9])?")
_NOT_IN_NAMES = re.compile(r"[^A-Za-z0-9_.-]+")
_FIRST_TEMPORARY_PORT = 32768  # ports from here on are usually temporary (ip_local_port_range)
_ENGINE_ENV = frozenset({"container", "HOSTNAME", "HOME", "TERM"})  # variables that Podman adds to each container
_TEMPORARY = re.compile(  # paths of files that programs create again
    r"^/(?:tmp|run|proc|sys|dev|var/(?:run|tmp|log|cache|lock))(?:/|$)|^/etc/(?:hosts|hostname|resolv\.conf|mtab|ld\.so\.cache)$"
    r"|/(?:__pycache__|\.cache|\.npm|node_modules/\.cache|\.next/cache)(?:/|$)|\.(?:pid|sock|lock|pyc)$|_history$"
    r"|/s?bin/docker-init$"
)
_USUAL_SHM = (0, 64 << 20, 65_536_000)  # of Docker and Podman
_USUAL_PIDS = (-1, 0, 2048)
_KEPT = ("entrypoint", "command", "volumes")  # also when they are empty
_CPU_PERIOD_US = 100_000  # the default of --cpu-period
_MS = 1_000_000  # nanoseconds


class Facts(msgspec.Struct, frozen=True):
    """What the compose file depends on, besides the containers.

    `ports`: the ports on which each running container listens, such as `53/udp`, by ID; without an entry they are
    unknown. `copied`: folders of the machine that become volumes. `routes`: labels for the router of a service.
    `reachable`: the services that other services can connect to, by their names in the deployment.
    """

    host: Host
    ports: Mapping[str, Collection[str]] = {}
    copied: Collection[str] = ()
    routes: Mapping[str, Mapping[str, str]] = {}
    reachable: Collection[str] = ()


def to_compose(project: Project, routers: Collection[Container], facts: Facts) -> dict[str, Any]:
    """Return a compose file. `routers`: proxies outside of the project that route requests to it."""
    members = [*project.members, *(Member(router_name(one), (one,)) for one in routers)]
    volumes = name_volumes(project, facts)
    services = {member.name: _service(member, project, facts, volumes) for member in members}
    for router in members[len(project.members) :]:
        # The converter reads the routes in Traefik's files only if labels have routes, too. Dokploy has only files
        services[router.name].setdefault("labels", {})["traefik.imported.rule"] = ""
    return {"name": project.name, "services": services, "volumes": {name: {} for name in volumes.values()}}


def router_name(router: Container) -> str:
    """Return the name of a proxy's service in the compose file."""
    return f"router-{router.short_name}"


def name_volumes(project: Project, facts: Facts) -> dict[str, str]:
    """Return the names in the deployment of Docker's volumes, and of folders that become volumes, by their folder."""
    found: dict[str, str] = {}
    for member in project.members:
        for mount in member.container.mounts:
            is_volume = mount.type == "volume" and not _is_private_tmpfs(mount, project)
            if mount.source not in found and (is_volume or mount.source in facts.copied):
                name = _valid(_volume_name(mount, member.name, project, facts))
                numbered = (f"{name}-{number}" for number in range(2, len(found) + 3))
                used = {*found.values()}
                found[mount.source] = name if name not in used else next(one for one in numbered if one not in used)
    return found


def _is_private_tmpfs(mount: Mount, project: Project) -> bool:
    """Return whether a volume is in memory and has one user. Services of zlayer cannot share a tmpfs."""
    if mount.storage != "tmpfs":
        return False
    return sum(other.name == mount.name for member in project.members for other in member.container.mounts) == 1


def _volume_name(mount: Mount, service: str, project: Project, facts: Facts) -> str:
    if mount.type != "volume":
        inner = (mount.source.removeprefix(f"{folder}/") for folder in project.folders)
        return min(inner, key=len, default="").strip("/") or posixpath.basename(mount.source)
    if is_anonymous(mount):
        return f"{service}-{posixpath.basename(mount.destination.rstrip('/'))}"
    volume = facts.host.volumes.get(mount.name)
    declared = volume.labels.get("com.docker.compose.volume", "") if volume is not None else ""
    name = declared or re.sub(rf"^{re.escape(project.name)}[_-]", "", mount.name)
    return f"{name}-{mount.subpath}" if mount.subpath else name


def image_name(container: Container, project: Project, facts: Facts) -> str:
    """Return the name of a container's image for deployment files, such as `zlayer.local/shop/postgres:17`.

    Under its public name, Docker's copy would replace the image of other deployments. The end of the name stays,
    because the converter and backups recognize programs by it.
    """
    public = public_image_name(container, project, facts)
    folder, slash, last = public.rpartition("/")
    repository, _, tag = last.partition(":")
    path = re.sub(r"[^a-z0-9._/-]+", "-", f"{folder}{slash}{repository}".lower()).strip("-").replace("-/", "/")
    others = (member.container for member in project.members if member.container.image != container.image)
    if any(_with_tag(public_image_name(other, project, facts)) == _with_tag(public) for other in others):
        tag = f"{tag[:100] or 'latest'}-{container.image.rpartition(':')[2][:SHORT_ID_CHARS]}"  # the tag has moved
    return f"{own_images(project)}{path}:{tag or 'latest'}"


def own_images(project: Project) -> str:
    """Return the start of the names of a project's images."""
    return f"{BUILT_REGISTRY}/{deployment_name(project.name)}/"


def _with_tag(name: str) -> str:
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def public_image_name(container: Container, project: Project, facts: Facts) -> str:
    """Return the name of a container's image in Docker, without a digest."""
    name = container.config.image.partition("@")[0]
    if name and not _IMAGE_ID.fullmatch(name):
        return name
    image = facts.host.images.get(container.image)
    tags = image.repo_tags if image is not None else []
    return tags[0] if tags else f"{_valid(project.name).lower()}-{container.image[-12:]}"


def written_folders(paths: Collection[str], container: Container) -> list[str]:
    """Return the folders in which a container has written files that stay behind, except for temporary ones; files in
    `/` stand for themselves. `paths`: what it has changed outside of its volumes."""
    parents = {posixpath.dirname(path) for path in paths}
    mounts = [*(mount.destination for mount in container.mounts), *container.host_config.tmpfs]
    files = [path for path in paths if path not in parents and path not in mounts and not _TEMPORARY.search(path)]
    folders = {posixpath.dirname(path).rstrip("/") or path for path in files}
    return sorted(folder for folder in folders if folders.isdisjoint(map(str, PurePosixPath(folder).parents)))


def _valid(name: str) -> str:
    return _NOT_IN_NAMES.sub("-", name).strip("-._")[:63].strip("-._") or "data"


def _service(member: Member, project: Project, facts: Facts, volumes: Mapping[str, str]) -> dict[str, Any]:
    container = member.container
    image = facts.host.images.get(container.image, Image(id=container.image))
    own, given = container.config, image.config
    found: dict[str, Any] = {"image": image_name(container, project, facts), "environment": _environment(own, given)}
    found["x-public-image"] = public_image_name(container, project, facts)  # the converter knows some entrypoints
    if own.entrypoint != given.entrypoint:
        found["entrypoint"] = own.entrypoint
    if own.cmd != given.cmd or "entrypoint" in found:  # in a compose file, an entrypoint removes the image's command
        found["command"] = own.cmd
    for key, value, usual in (
        ("working_dir", own.working_dir, given.working_dir or "/"),
        ("user", own.user, given.user),
        ("stop_signal", _signal(own.stop_signal), _signal(given.stop_signal)),
    ):
        if value and value != usual:
            found[key] = value
    if own.stop_timeout:
        found["stop_grace_period"] = f"{own.stop_timeout}s"
    if own.hostname and not container.id.startswith(own.hostname) and container.host_config.network_mode != "host":
        found["hostname"] = own.hostname
    found |= {"domainname": own.domainname, "tty": own.tty, "stdin_open": own.open_stdin}
    if own.healthcheck.test and own.healthcheck.test[0] != "NONE":
        found["healthcheck"] = _health(own.healthcheck)
    elif own.healthcheck.test:
        found["healthcheck"] = {"disable": True}
    if container.host_config.restart_policy.name in ("always", "unless-stopped"):
        found["restart"] = "always"
    if len(member.containers) > 1:
        found["deploy"] = {"replicas": len(member.containers)}
    labels = {key: value for key, value in own.labels.items() if given.labels.get(key) != value}
    labels = {key: value for key, value in labels.items() if not _OWN_LABELS.match(key)}
    if any(key.startswith("traefik.") for key in labels):  # Coolify writes the same routes for Caddy
        labels = {key: value for key, value in labels.items() if not key.startswith("caddy")}
    if "kamal" in container.networks:
        labels = {key: value for key, value in labels.items() if key not in _KAMAL_LABELS}
    found |= {"labels": {**labels, **facts.routes.get(container.id, {})}, "volumes": _volumes(member, volumes)}
    found |= other_keys(container, facts.host.info)
    found |= _network(container, project, facts) | _limits(container) | _depends(container, project)
    escaped: dict[str, Any] = _escaped({key: value for key, value in found.items() if value or key in _KEPT})
    return escaped


def _environment(own: Program, given: Program) -> dict[str, str]:
    from_image = {*given.env}
    env = dict(entry.partition("=")[::2] for entry in own.env if entry not in from_image)
    return {key: value for key, value in env.items() if "container" not in env or key not in _ENGINE_ENV}


def _signal(text: str) -> str:
    """Return SIGINT for `2` and `INT`."""
    if text.isdigit():
        known = {one.value: one.name for one in signal.Signals}
        return known.get(int(text), text)
    return text if text.startswith("SIG") or not text else f"SIG{text}"


def _health(check: Healthcheck) -> dict[str, Any]:
    found: dict[str, Any] = {"test": check.test}
    for key, value in (
        ("interval", check.interval),
        ("timeout", check.timeout),
        ("start_period", check.start_period),
    ):
        if value:
            found[key] = f"{value // _MS}ms"
    return found | ({"retries": check.retries} if check.retries else {})


def _volumes(member: Member, volumes: Mapping[str, str]) -> list[dict[str, Any]]:
    found = []
    sizes = {request.target: request.tmpfs_options.size_bytes for request in member.container.host_config.mounts}
    for mount in member.container.mounts:
        name = volumes.get(mount.source)
        # The converter reads the settings of a router from its volumes
        usual = "tmpfs" if mount.storage == "tmpfs" else "bind" if mount.type == "volume" else mount.type
        kind, source = (usual, mount.source) if name is None else ("volume", name)
        entry: dict[str, Any] = {"type": kind, "source": source, "target": mount.destination}
        if size_bytes := sizes.get(mount.destination):
            entry["tmpfs"] = {"size": str(size_bytes)}
        found.append(entry | ({} if mount.rw else {"read_only": True}))
    return found


def _network(container: Container, project: Project, facts: Facts) -> dict[str, Any]:
    config = container.host_config
    if config.network_mode in _NOT_OPTIONS:
        return {"network_mode": config.network_mode}
    if config.network_mode.startswith("container:"):
        owner = config.network_mode.partition(":")[2]
        services = [member.name for member in project.members for one in member.containers if one.is_called(owner)]
        return {"network_mode": f"service:{(*services, owner)[0]}"}
    ports = [
        {"target": port, "protocol": kind, "published": binding.host_port, "host_ip": binding.host_ip}
        for inner, bindings in config.port_bindings.items()
        for port, _, kind in [inner.partition("/")]
        for binding in bindings
    ]
    aliases = sorted(network_names(container))
    return {
        "ports": [{key: value for key, value in port.items() if value} for port in ports],
        "expose": _expose(container, facts),
        "networks": {"default": {"aliases": aliases}} if aliases else {},
        "extra_hosts": [*config.extra_hosts, *_other_names(container, project, facts)],
    }


def _other_names(container: Container, project: Project, facts: Facts) -> list[str]:
    """Return `NAME:SERVICE` for the names by which a container reaches other services.

    The converter keeps only names that occur in variables and commands, but they may also be in code or in a volume.
    Numbered names, which Compose and Swarm generate, are left to the converter.
    """
    used = {entry.partition(":")[0] for entry in container.host_config.extra_hosts} | network_names(container)
    used |= {service_name(member.name) for member in project.members}
    lines: dict[str, str] = {}
    for member in project.members:
        other, service = member.container, service_name(member.name)
        if other.id == container.id or service not in facts.reachable:
            continue
        lines |= {alias: service for name, alias in container.links if other.is_called(name)}
        if not container.networks.keys().isdisjoint(other.networks):
            for name in sorted(network_names(other)):
                lines.setdefault(name, service)
    numbered = re.compile(r".+[-_.][0-9]+(?:\.[a-z0-9]{25})?")
    generated = {one.short_name for one in project.containers if numbered.fullmatch(one.short_name) and _has_owner(one)}
    return [
        f"{name}:{service}"
        for name, service in lines.items()
        if name not in used and name not in generated and _HOST_NAME.fullmatch(name)
    ]


def _has_owner(container: Container) -> bool:
    return SERVICE in container.labels or "com.docker.swarm.service.name" in container.labels


def _expose(container: Container, facts: Facts) -> list[str]:
    """Return the ports for other containers. Images also expose ports on which nobody listens."""
    declared = [port for port in container.config.exposed_ports if port.endswith(("/tcp", "/udp"))]
    listening = facts.ports.get(container.id, declared)
    numbers = {port: int(port.partition("/")[0]) for port in listening if port not in declared}
    others = sorted((port for port in numbers if numbers[port] < _FIRST_TEMPORARY_PORT), key=numbers.__getitem__)
    ports = [*(port for port in declared if port in listening), *others]
    return sorted(ports, key=lambda port: port.endswith("/udp"))


def _limits(container: Container) -> dict[str, Any]:
    config = container.host_config
    found: dict[str, Any] = {
        "mem_limit": str(config.memory) if config.memory else "",
        "cpus": config.nano_cpus / 10**9 or max(config.cpu_quota, 0) / (config.cpu_period or _CPU_PERIOD_US),
        "pids_limit": 0 if config.pids_limit in _USUAL_PIDS else config.pids_limit,
        "shm_size": "" if config.shm_size in _USUAL_SHM else str(config.shm_size),
        "sysctls": config.sysctls,
        "tmpfs": [f"{target}:{options}".rstrip(":") for target, options in config.tmpfs.items()],
        "cap_add": config.cap_add,
        "cap_drop": config.cap_drop,
        "devices": [f"{one.path_on_host}:{one.path_in_container}" for one in config.devices],
        "gpus": "all" if config.device_requests else "",
        "privileged": config.privileged,
        "read_only": config.readonly_rootfs,
    }
    has_sizes = config.log_config.type in ("json-file", "local") and config.log_config.config
    if has_sizes or config.log_config.type not in ("", "json-file", "local", "k8s-file", "journald"):
        found["logging"] = {"driver": config.log_config.type, "options": config.log_config.config}
    if config.ulimits:
        names = {one.name.lower().removeprefix("rlimit_"): one for one in config.ulimits}
        found["ulimits"] = {name: {"soft": one.soft, "hard": one.hard} for name, one in names.items()}
    return found


def _depends(container: Container, project: Project) -> dict[str, Any]:
    names = {one.labels.get(SERVICE): member.name for member in project.members for one in member.containers}
    pairs = [one.partition(":")[::2] for one in depends_on(container)]
    found = {names[name]: {"condition": condition} for name, condition in pairs if name in names}
    return {"depends_on": found} if found else {}


def _escaped(value: Any) -> Any:
    """Return the value with `$` as compose files write it."""
    if isinstance(value, str):
        return value.replace("$", "$$")
    if isinstance(value, dict):
        return {key: _escaped(one) for key, one in value.items()}
    return [_escaped(one) for one in value] if isinstance(value, list) else value
