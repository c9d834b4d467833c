"""`zlayer import docker`: writes a deployment file for each project of a Docker host."""

import functools
import shlex
import socket
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import click
import msgspec

from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect
from zlayer.cli.docker.compose_core import written_folders
from zlayer.cli.docker.conversion import Planned, find_routed_by_files, list_host_folders, plan_project, read_deployment
from zlayer.cli.docker.engine import SOCKET, Engine
from zlayer.cli.docker.guard import lock_host
from zlayer.cli.docker.inspected import Container
from zlayer.cli.docker.inventory import Inventory, Obstacle, check_way_back, take_inventory
from zlayer.cli.docker.mounts_core import is_inside
from zlayer.cli.docker.project_files import check_kept_file, rename_public_images, secrets_file, write_files
from zlayer.cli.docker.projects_core import Grouped, Project, group, list_outsiders, routers_to_stop
from zlayer.cli.output import format_table, printable
from zlayer.cli.parameters import DURATION
from zlayer.cli.secrets.secret import import_file
from zlayer.cli.secrets.secret_input import PATH as SECRETS_PATH
from zlayer.cli.settings.installed import unit_settings
from zlayer.cli.spec.convert_steps import first_steps, setting_steps
from zlayer.client.api_client import ApiClient
from zlayer.convert import Needs, read_env_file
from zlayer.errors import ConfigError, ConflictError, NotFoundError, SpecError, ZlayerError
from zlayer.model.deployment import Deployment, Endpoint
from zlayer.model.security.secrets import SecretView

_MOST_FOLDERS = 5  # in one remark
_CERTIFICATES = "acme_agree_terms"
_HOST_PATHS = "allow_host_path"
_PLATFORM_REMARKS = {
    "dokploy": (
        "Dokploy keeps running. By default it deletes stopped containers and their images at 23:50 each day, which "
        "ends the way back to Docker: turn off its Docker cleanup before a switch"
    ),
    "coolify": (
        "Coolify keeps running. A deploy there starts the old containers again, and its cleanup may delete unused "
        "images and volumes: turn off automatic deploys and the cleanup before a switch"
    ),
}


class _Import(msgspec.Struct, frozen=True):
    """A project with its deployment file, as that file is now."""

    planned: Planned
    file: Path
    deployment: Deployment
    inventory: Inventory


@click.command("docker")
@click.argument("projects", nargs=-1, metavar="[PROJECT]…")
@click.option(
    "--host", envvar="DOCKER_HOST", default=SOCKET, show_default=True, help="Docker's socket. Variable: DOCKER_HOST."
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(),
    help="The folder for the files. [the current one]",
)
@click.option("--switch", "is_switched", is_flag=True, help="Move the projects to zlayer now, with their data.")
@click.option(
    "--timeout",
    type=DURATION,
    default="2m",
    show_default=True,
    help="With --switch: return to Docker when the services are not ready by then.",
)
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask before the switch.")
def import_docker(
    projects: tuple[str, ...], host: str, out: Path, is_switched: bool, timeout: float, yes: bool
) -> None:
    """Write a deployment file for each PROJECT of this Docker host, by default for all.

    A project is what Compose, Swarm, Coolify, Dokploy or Kamal started together. Nothing changes in Docker. Existing
    files are kept. Passwords are written to PROJECT.secrets. What cannot be taken over is listed.

    \b
    Examples:
      zlayer import docker
      zlayer import docker shop --out deployments
      zlayer import docker shop --switch

    With --switch, volumes are copied while the containers run. Then these stop, the rest is copied, and zlayer starts
    the services. If that fails, the old containers start again. They and their volumes are never removed. A switch
    that would lose data is refused before anything stops.

    Containers of one service with the same image, command, variables and volumes become replicas; others become
    separate services, such as web-2. Stopped containers are left out, unless the whole project is stopped. The ports
    for other containers are those on which the programs listen now. Coolify's `production` is left out of names, and
    its resources whose services have equal names each become PROJECT-RESOURCE.
    """
    engine = Engine(host)
    if is_switched and not yes and not sys.stdin.isatty():  # fails now: reading a large host takes a while
        confirm(f"Move {', '.join(projects) or 'all projects'} from Docker to zlayer?", yes=False)
    lock = None
    if is_switched:
        waiting = functools.partial(click.echo, "waiting until an earlier switch has ended", err=True)
        lock = click.get_current_context().with_resource(lock_host(engine.path, waiting))
    found = engine.read()
    grouped = group(found.containers)
    selected = select_projects(projects, grouped)
    out.mkdir(parents=True, exist_ok=True)
    rows, remarks = [], list[str]()
    imports: list[_Import] = []
    for project in selected:
        try:
            planned = plan_project(project, grouped, found)
        except SpecError as exc:
            if is_switched and (projects or len(selected) == 1):
                raise
            remarks.append(f"{project.name}: {exc}")
            continue
        file, is_new = write_files(planned, out)
        renamed = rename_public_images(planned, file) if is_switched and not is_new else []
        deployment = read_deployment(file.read_bytes(), str(file))
        inventory = take_inventory(planned, deployment, list_outsiders(project, grouped, found.containers))
        if not is_new:
            check_kept_file(planned, file, inventory)
        rows.append(_row(project, deployment, file, is_new=is_new))
        own = [*planned.remarks, *renamed, *inventory.remarks, *_files_left_behind(engine, project)]
        own += [f"cannot be switched: {obstacle.why}. To fix it, {obstacle.fix}" for obstacle in inventory.obstacles]
        own += [] if is_switched else _name_conflicts(deployment, file)  # a switch refuses them
        remarks += [f"{project.name}: {remark}" for remark in own]
        imports.append(_Import(planned, file, deployment, inventory))
    if rows:
        click.echo(format_table(("PROJECT", "SERVICES", "VOLUMES", "PUBLIC", "FILE"), rows), nl=False)
    remarks += _unneeded((*grouped.routers, *grouped.tools), is_asked=bool(projects))
    tools = {tool.short_name.partition(".")[0] for tool in grouped.tools}
    remarks += [text for name, text in _PLATFORM_REMARKS.items() if name in tools]
    for remark in remarks:
        click.echo(printable(remark), err=True)
    if lock is not None:
        _switch(engine, grouped, imports, timeout, yes=yes, lock=lock)
    elif imports:
        words = ["zlayer", "import", "docker", "--switch", *(["--host", host] if host != SOCKET else [])]
        words += [*(["--out", str(out)] if out != Path() else []), *(one.planned.project.name for one in imports)]
        steps = [*dict.fromkeys(step for one in imports for step in first_steps(_list_needs(one), "SERVER"))]
        click.echo("next:", err=True)
        click.echo("".join(f"  {step}\n" for step in (*steps, shlex.join(words))), err=True, nl=False)


def _switch(
    engine: Engine, grouped: Grouped, imports: Sequence[_Import], wait_s: float, *, yes: bool, lock: socket.socket
) -> None:
    """Ask, and move the projects. Raises ZlayerError."""
    from zlayer.cli.docker.switching import plan_move, switch

    if not imports:
        raise NotFoundError("no project of this Docker host can run on zlayer", fix="keep using Docker for them")
    client = connect()
    routers = routers_to_stop(grouped, [one.planned.project.name for one in imports], find_routed_by_files(grouped))
    moves = [plan_move(client, one.planned, one.file, one.deployment, one.inventory) for one in imports]
    names = ", ".join(move.name for move in moves)
    passwords = {move.name: file for move in moves if (file := secrets_file(move.file)).exists()}
    obstacles = [obstacle for one in imports for obstacle in one.inventory.obstacles]
    obstacles += [obstacle for router in routers for obstacle in check_way_back(router)]
    obstacles += _check_secrets(client, passwords)
    obstacles += [] if client.is_remote else _check_host_folders(imports)
    if obstacles:
        raise ConflictError(f"{names} cannot move; nothing was stopped", why=obstacles[0].why, fix=obstacles[0].fix)
    if not client.is_remote:
        _check_settings(imports)
    confirm(f"Move {names} from Docker to zlayer?", yes=yes)
    for name, file in passwords.items():
        import_file(file, (name,))
    switch(client, engine, moves, routers, wait_s, lock=lock)
    for file in passwords.values():
        file.unlink()


def _name_conflicts(deployment: Deployment, file: Path) -> list[str]:
    """Return a remark if the node has a deployment with this name. Writing the files needs no node."""
    try:
        is_in_use = connect().has_deployment(deployment.name)
    except ZlayerError:
        return []
    why = f"zlayer has a deployment {deployment.name} already"
    return [f"cannot be switched: {why}. If that is another app, change `deployment:` in {file}"] if is_in_use else []


def _check_secrets(client: ApiClient, passwords: dict[str, Path]) -> Iterator[Obstacle]:
    """Yield an obstacle for each password that would replace a secret of another deployment."""
    known = client.get(SECRETS_PATH, list[SecretView]) if passwords else []
    users = {secret.name: secret.used_by[0] for secret in known if secret.used_by}
    for file in passwords.values():
        for name in read_env_file(file.read_text(encoding="utf-8", errors="replace"), source=str(file)):
            if name in users:
                why = f"the secret {name} belongs to {users[name]}, and would get another value"
                yield Obstacle(why, f"rename the secret in {file} and in the deployment file")
            users[name] = file.stem


def _check_host_folders(imports: Sequence[_Import]) -> Iterator[Obstacle]:
    """Yield an obstacle for each `host` that this machine's node would refuse only when the service starts."""
    for one in imports:
        for folder in list_host_folders(one.deployment):
            if not Path(folder).is_dir():
                yield Obstacle(f"{folder} is no folder of this machine", f"mount a folder with `host` in {one.file}")


def _list_needs(one: _Import) -> Needs:
    """Return the prerequisites, with the folders that the file mounts now and that the node does not allow yet."""
    needs = one.planned.converted.needs
    folders = [*dict.fromkeys(list_host_folders(one.deployment))]
    try:
        allowed = unit_settings().config.policy.host_paths if folders else ()
    except ZlayerError:  # `zlayer config check` reports the mistake
        allowed = ()
    settings = {name: values for name, values in needs.settings.items() if name != _HOST_PATHS}
    if missing := tuple(folder for folder in folders if not any(is_inside(folder, parent) for parent in allowed)):
        settings[_HOST_PATHS] = missing
    return msgspec.structs.replace(needs, settings=settings, images=())


def _check_settings(imports: Sequence[_Import]) -> None:
    """Raise ConfigError if this machine's node would refuse to start a container. Warn if it gets no certificates."""
    for one in imports:
        needs = _list_needs(one)
        required = {name: values for name, values in needs.settings.items() if name != _CERTIFICATES}
        lines = "\n".join(setting_steps(needs))
        if any(setting_steps(Needs(settings=required))):
            raise ConfigError(f"the node lacks settings for {one.planned.project.name}", fix=lines)
        if lines:
            click.echo(f"warning: without this, the node requests no certificates:\n{lines}", err=True)


def select_projects(names: Sequence[str], grouped: Grouped) -> list[Project]:
    """Return the named projects, or all. Raises NotFoundError."""
    if not grouped.projects:
        raise NotFoundError("this Docker host has no containers to take over", fix="start the project there")
    if unknown := [name for name in names if name not in grouped.projects]:
        known = ", ".join(grouped.projects)
        raise NotFoundError(f"Docker has no project {unknown[0]}", why=f"its projects are: {known}")
    return [grouped.projects[name] for name in names or grouped.projects]


def _row(project: Project, deployment: Deployment, file: Path, *, is_new: bool) -> tuple[str, ...]:
    volumes = {volume.name: None for one in deployment.services.values() for volume in one.volumes if volume.name}
    endpoints = [point for one in deployment.services.values() for point in one.endpoints if point.expose == "public"]
    public = {host: None for point in endpoints for host in (point.hosts or (_listen(point),))}
    shown = (", ".join(deployment.services), ", ".join(volumes) or "-", ", ".join(public) or "-")
    return project.name, *shown, str(file) if is_new else f"{file} (kept)"


def _files_left_behind(engine: Engine, project: Project) -> Iterator[str]:
    """Yield a remark for each service that writes files outside of its volumes."""
    for member in project.members:
        try:
            paths = {path for container in member.containers for path in engine.list_changes(container.id)}
        except ZlayerError as exc:  # not every storage driver can list changes
            yield f"{member.name}: files outside of volumes stay behind, and Docker cannot list them: {exc}"
            continue
        if folders := written_folders(paths, member.container):
            more = f" and {len(folders) - _MOST_FOLDERS} more" if len(folders) > _MOST_FOLDERS else ""
            shown = ", ".join(folders[:_MOST_FOLDERS])
            yield f"{member.name}: files that it has written outside of volumes stay behind: {shown}{more}"


def _listen(endpoint: Endpoint) -> str:
    address = f"{endpoint.listen_address}:" if endpoint.listen_address else "port "
    return f"{address}{endpoint.listen or endpoint.port}"


def _unneeded(containers: Sequence[Container], *, is_asked: bool) -> list[str]:
    names = ", ".join(container.short_name for container in containers)
    return [f"zlayer does the work of {names}"] if names and not is_asked else []
