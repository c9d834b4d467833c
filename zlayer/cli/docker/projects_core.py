"""Groups the containers of a Docker host to projects, by the labels of Compose, Swarm, Coolify and Kamal.

Containers that reach each other by name belong together: a deployment resolves the names of its services.
"""

import itertools
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence

import msgspec

from zlayer.cli.docker.inspected import SHORT_ID_CHARS, Container
from zlayer.cli.docker.mounts_core import is_anonymous
from zlayer.convert import deployment_name
from zlayer.convert import service_name as valid_service_name
from zlayer.errors import ConflictError

PROJECT = "com.docker.compose.project"
SERVICE = "com.docker.compose.service"
_STACK = "com.docker.stack.namespace"
_SWARM_SERVICE = "com.docker.swarm.service.name"
_ONE_OFF = "com.docker.compose.oneoff"
NO_NETWORKS = frozenset({"bridge", "host", "none", "podman", "ingress"})  # those without names, or without a network
_ROUTERS = ("traefik", "nginx-proxy", "caddy-docker-proxy", "kamal-proxy", "acme-companion")
_TOOLS = re.compile(r"/?(?:coolify(?:-\w+)?|dokploy(?:-(?:postgres|redis))?)(?:\.\d+\..*)?")
_MENTIONED_HOST = re.compile(r"(?:^|//|[@=,\s])([A-Za-z][\w.-]*+)(?!://)(?=$|[:/,;\s])")
_NAME_CHARS = 56  # leaves room for a number in a name of 63 characters
_PRODUCTION = ("", "production")
_PREVIEWS = "coolify.pullRequestId"


class Member(msgspec.Struct, frozen=True):
    """A service of a project, with its containers."""

    name: str
    containers: tuple[Container, ...]

    @property
    def container(self) -> Container:
        """Return one container; all have the same settings."""
        return self.containers[0]


class Project(msgspec.Struct, frozen=True):
    """Containers that become one deployment. `folders`: where the files of the project are on the machine."""

    name: str
    members: tuple[Member, ...]
    left_out: tuple[str, ...] = ()  # containers and settings that do not move, with the reason
    folders: tuple[str, ...] = ()

    @property
    def containers(self) -> list[Container]:
        """Return all containers that move."""
        return [container for member in self.members for container in member.containers]


class Grouped(msgspec.Struct, frozen=True):
    """The projects by name. `routers`: proxies that read the hosts of all projects from Docker."""

    projects: dict[str, Project]
    routers: tuple[Container, ...]
    tools: tuple[Container, ...]  # programs that only manage Docker


def group(containers: Sequence[Container]) -> Grouped:
    """Return the projects of a Docker host, sorted by name."""
    routers = tuple(one for one in containers if program(one) in _ROUTERS and one.state.running)
    tools = tuple(one for one in containers if one not in routers and _is_tool(one))
    unneeded = {one.id for one in (*routers, *tools)}
    movable = [one for one in containers if one.id not in unneeded]
    apps = [one for one in movable if _is_kamal_app(one)]
    names = {one.id: _project_name(one, apps) for one in movable}
    names |= _separate_coolify_resources(movable, names)
    _join_attached(movable, names)
    found: dict[str, list[Container]] = {}
    for one in movable:
        found.setdefault(names[one.id], []).append(one)
    projects: dict[str, Project] = {}
    deployments: set[str] = set()
    for name in sorted(found):  # `my_app` and `my-app` would both be the deployment my-app
        unique = next(one for one in _numbered(name) if deployment_name(one) not in deployments and one not in projects)
        if (project := _project(unique, found[name])).members:
            projects[unique] = project
            deployments.add(deployment_name(unique))
    return Grouped(projects, routers, tools)


def list_outsiders(project: Project, grouped: Grouped, containers: Sequence[Container]) -> list[Container]:
    """Return the containers that do not move with a project, except for routers and tools."""
    known = {one.id for one in (*project.containers, *grouped.routers, *grouped.tools)}
    return [one for one in containers if one.id not in known]


def network_names(container: Container) -> set[str]:
    """Return the names by which other containers of its networks reach a container."""
    names = {alias for network in container.networks.values() for alias in network.aliases}
    names |= {container.labels.get(SERVICE, ""), container.labels.get(_SWARM_SERVICE, ""), container.short_name}
    return names - {"", container.id[:SHORT_ID_CHARS]}


def list_mentioned_hosts(container: Container) -> set[str]:
    """Return the words in a container's variables and command that may be host names."""
    config = container.config
    texts = [*(entry.partition("=")[2] for entry in config.env), *config.entrypoint, *config.cmd]
    return {host for text in texts for host in _MENTIONED_HOST.findall(text)}


def program(container: Container) -> str:
    """Return the last part of the image's name, such as `traefik`."""
    return re.split(r"[:@]", container.config.image.rpartition("/")[2])[0]


def has_routes(project: Project) -> bool:
    """Return whether a router serves some service of the project."""
    labels = {key for one in project.containers for key in one.labels}
    env = {entry.partition("=")[0] for one in project.containers for entry in one.config.env}
    is_labelled = any(re.match(r"traefik\..*rule$|caddy", key) for key in labels)
    return is_labelled or "VIRTUAL_HOST" in env or any(map(_is_kamal_app, project.containers))


def routers_to_stop(grouped: Grouped, names: Collection[str], by_files: Collection[str] = ()) -> tuple[Container, ...]:
    """Return the routers that only serve these projects. Raises ConflictError if they also serve others.

    `by_files`: the projects whose routes are in files of a router.
    """
    routed = [name for name, project in grouped.projects.items() if name in by_files or has_routes(project)]
    if not any(name in routed for name in names):
        return ()
    others = [name for name in routed if name not in names and is_running(grouped.projects[name])]
    if others and grouped.routers:
        routers = " and ".join(one.short_name for one in grouped.routers)
        raise ConflictError(
            f"{routers} must stop, because zlayer needs the same ports",
            why=f"then {', '.join(others)} could not be reached",
            fix=f"move all of them together: zlayer import docker --switch {' '.join([*names, *others])}",
        )
    return grouped.routers


def is_running(project: Project) -> bool:
    """Return whether some container of the project runs."""
    return any(one.state.running for one in project.containers)


def _is_tool(container: Container) -> bool:
    name = container.labels.get(_SWARM_SERVICE) or container.short_name
    return _TOOLS.fullmatch(name) is not None and "coolify.resourceName" not in container.labels


def _is_kamal_app(container: Container) -> bool:
    return "kamal" in container.networks and "role" in container.labels and "service" in container.labels


def _is_kamal_accessory(container: Container) -> bool:
    return "kamal" in container.networks and "service" in container.labels and "role" not in container.labels


def _project_name(container: Container, apps: Sequence[Container]) -> str:
    """Return the name of a container's project. `apps`: the containers of Kamal's apps."""
    labels = container.labels
    if _is_coolify_resource(container):
        environment = labels.get("coolify.environmentName", "")
        return labels["coolify.projectName"] + ("" if environment in _PRODUCTION else f"-{environment}")
    if known := labels.get(PROJECT) or labels.get(_STACK):
        return known
    if _is_kamal_app(container):
        return labels["service"] + (f"-{labels['destination']}" if labels.get("destination") else "")
    if (app := _find_kamal_app(container, apps)) is not None:
        return _project_name(app, apps)
    shared = sorted(name for name in container.networks if name not in NO_NETWORKS)
    return shared[0].removesuffix("-network") if shared else labels.get(_SWARM_SERVICE) or container.short_name


def _find_kamal_app(accessory: Container, apps: Sequence[Container]) -> Container | None:
    """Return the app of an accessory. An accessory has no destination, and its name may be any."""

    def is_prefix(app: Container) -> bool:
        return accessory.labels.get("service", "").startswith(f"{app.labels['service']}-")

    def is_caller(app: Container) -> bool:
        return _is_kamal_accessory(accessory) and accessory.short_name in list_mentioned_hosts(app)

    def rank(app: Container) -> tuple[int, ...]:
        prefix_chars = len(app.labels["service"]) if is_prefix(app) else 0
        return prefix_chars, app.state.running, is_caller(app), app.labels.get("destination", "") in _PRODUCTION

    return max((app for app in apps if is_prefix(app) or is_caller(app)), key=rank, default=None)


def _is_coolify_resource(container: Container) -> bool:
    return bool(container.labels.get("coolify.projectName")) and container.labels.get(_PREVIEWS, "0") == "0"


def _is_alone_in_resource(container: Container) -> bool:
    """Return whether a container is an app or database of Coolify that has no compose file of the user. Coolify then
    gives the container and its compose service the same random name."""
    return container.labels.get(SERVICE, container.short_name) == container.short_name


def _separate_coolify_resources(containers: Sequence[Container], names: dict[str, str]) -> dict[str, str]:
    """Return new project names, by ID, for resources of Coolify whose services are named like those of another one.

    Each such resource has its own network in Docker, in which `postgres` means its own database.
    """
    resources: dict[tuple[str, str], list[Container]] = {}
    for one in filter(_is_coolify_resource, containers):
        resources.setdefault((names[one.id], one.labels.get(PROJECT, one.id)), []).append(one)
    services = {key: {(key[0], service_name(one)) for one in found} for key, found in resources.items()}
    counts = Counter(service for found in services.values() for service in found)
    used = {*names.values()}
    separate: dict[str, str] = {}
    for key, found in resources.items():
        if not _is_alone_in_resource(found[0]) and any(counts[service] > 1 for service in services[key]):
            usual = f"{key[0]}-{found[0].labels.get('coolify.resourceName') or key[1]}"
            name = next(name for name in _numbered(usual) if name not in used)
            used.add(name)
            separate |= {one.id: name for one in found}
    return separate


def _join_attached(containers: Sequence[Container], names: dict[str, str]) -> None:
    """Change `names` so that containers of `docker run` share a project with those whose network, volumes or link they
    use, and that Coolify's proxy for a public database is in the project of the database."""
    databases = {f"{one.short_name}-proxy": one for one in containers if _is_coolify_resource(one)}
    managed = {names[one.id] for one in containers if not {PROJECT, _STACK, "service"}.isdisjoint(one.labels)}
    for one in containers:
        if one.short_name in databases and not _is_coolify_resource(one):
            names[one.id] = names[databases[one.short_name].id]
        config = one.host_config
        references = [*(name for name, _ in one.links), *(entry.partition(":")[0] for entry in config.volumes_from)]
        references += [config.network_mode.partition(":")[2]] if config.network_mode.startswith("container:") else []
        for other in (other for reference in references for other in containers if other.is_called(reference)):
            kept, joined = sorted((names[one.id], names[other.id]), key=lambda name: name not in managed)
            if joined not in managed and (one.state.running or not other.state.running):
                names.update({key: kept for key, name in names.items() if name == joined})


def _numbered(name: str) -> Iterator[str]:
    yield name
    yield from (f"{name[:_NAME_CHARS]}-{number}" for number in itertools.count(2))


def _project(name: str, containers: Sequence[Container]) -> Project:
    """Return a project without containers that do not run, unless none of it runs."""
    containers = [one for one in containers if one.labels.get(_ONE_OFF, "").lower() != "true"]
    if any(one.state.running for one in containers):
        moving = [one for one in containers if one.state.running or _is_finished_step(one, containers)]
    else:  # Kamal and Swarm keep the containers of earlier versions
        newest = {service_name(one): one for one in containers}
        moving = [one for one in containers if SERVICE in one.labels or newest[service_name(one)] is one]
    replicas: dict[tuple[str, bytes], list[Container]] = {}
    for one in moving:
        replicas.setdefault((service_name(one), _describe_replica(one)), []).append(one)
    left_out = [*_describe_stopped(containers, moving)]
    members: dict[str, Member] = {}  # by the name in the deployment
    wanted = {valid_service_name(service) for service, _ in replicas}
    for (service, _), found in replicas.items():
        unique = service
        if valid_service_name(service) in members:
            unique = next(one for one in _numbered(service) if valid_service_name(one) not in {*members, *wanted})
            left_out.append(
                f"{found[0].short_name} became the service {unique}: its image, settings or volumes differ from those "
                f"of {members[valid_service_name(service)].container.short_name}"
            )
        members[valid_service_name(unique)] = Member(unique, tuple(found))
        left_out += [f"{unique}: {note}" for one in found for note in one.notes]
    folders = {folder for one in containers for folder in _list_own_folders(one)}
    return Project(name, tuple(members.values()), tuple(dict.fromkeys(left_out)), tuple(sorted(folders - {"", "/"})))


def _describe_replica(container: Container) -> bytes:
    """Return what the replicas of one service have in common."""
    config = container.config
    mounts = sorted((mount.destination, mount.source, mount.rw) for mount in container.mounts)
    program = (container.image, config.entrypoint, config.cmd, sorted(config.env), config.user, config.working_dir)
    return msgspec.json.encode((container.labels.get(PROJECT), program, mounts))


def _describe_stopped(containers: Sequence[Container], moving: Sequence[Container]) -> Iterator[str]:
    """Yield a remark for each container that stays, unless its service and its named volumes move."""
    ids, services = {one.id for one in moving}, {service_name(one) for one in moving}
    moved = {mount.name for one in moving for mount in one.mounts}
    for one in (one for one in containers if one.id not in ids):
        service = service_name(one)
        volumes = [mount for mount in one.mounts if mount.type == "volume" and mount.name not in moved]
        names = ", ".join(mount.destination if is_anonymous(mount) else mount.name for mount in volumes)
        if service not in services or (volumes and SERVICE in one.labels):
            rest = f". Its volumes stay in Docker: {names}" if volumes else ""
            yield f"{service} was left out: its container {one.short_name} does not run{rest}"


def _list_own_folders(container: Container) -> Iterator[str]:
    """Yield the folder of the compose file, and the folder with the `directories` of an accessory of Kamal."""
    yield container.labels.get("com.docker.compose.project.working_dir", "")
    for mount in container.mounts if _is_kamal_accessory(container) else ():
        home, name, _ = mount.source.partition(f"/{container.labels['service']}/")
        if name and mount.type == "bind":
            yield f"{home}{name}".rstrip("/")


def service_name(container: Container) -> str:
    """Return the name of the container's service."""
    labels = container.labels
    if _is_kamal_app(container):
        return labels["role"]
    stack = labels.get(_STACK, "")
    resource = labels.get("coolify.service.subName") or labels.get("coolify.resourceName")
    return (
        (resource if _is_alone_in_resource(container) else None)
        or labels.get(SERVICE)
        or labels.get(_SWARM_SERVICE, "").removeprefix(f"{stack}_")
        or container.short_name
    )


def _is_finished_step(container: Container, containers: Sequence[Container]) -> bool:
    """Return whether others waited until the container's command had succeeded, such as a migration."""
    step = f"{container.labels.get(SERVICE)}:service_completed_successfully"
    return container.state.exit_code == 0 and any(step in depends_on(one) for one in containers)


def depends_on(container: Container) -> list[str]:
    """Return `SERVICE:CONDITION` for each service that Compose started before."""
    text = container.labels.get("com.docker.compose.depends_on", "")
    return [":".join(one.split(":")[:2]) for one in text.split(",") if one]
