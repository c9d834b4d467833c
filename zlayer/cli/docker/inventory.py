"""Compares the containers of a project with its deployment file, which the user may have edited: what is copied, what
stays behind, and what prevents the switch."""

import posixpath
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import msgspec

from zlayer.cli.docker.compose_core import image_name, name_volumes, own_images
from zlayer.cli.docker.conversion import Planned, read_deployment
from zlayer.cli.docker.engine import SWARM_SERVICE
from zlayer.cli.docker.inspected import Container, Mount
from zlayer.cli.docker.mounts_core import find_nested, is_anonymous, is_inside, list_users
from zlayer.cli.docker.projects_core import PROJECT, Member
from zlayer.convert import service_name
from zlayer.model.deployment import Deployment, Service, Volume

_NO_DATA = ("/etc/localtime", "/etc/timezone")  # the converter sets TZ


class Obstacle(msgspec.Struct, frozen=True):
    """A reason why a switch would lose data or could not be undone."""

    why: str
    fix: str


class Inventory(msgspec.Struct):
    """What a switch does with a project.

    `folders`: the folder to copy, by the name of the volume. `images`: the ID in Docker, by the name in the file.
    """

    folders: dict[str, str] = {}
    images: dict[str, str] = {}
    remarks: list[str] = []
    obstacles: list[Obstacle] = []


def take_inventory(planned: Planned, deployment: Deployment, outsiders: Sequence[Container]) -> Inventory:
    """Return what a switch with this deployment does. `outsiders`: the containers that keep their place in Docker."""
    inventory = Inventory()
    written = read_deployment(planned.converted.text)
    names = name_volumes(planned.project, planned.facts)
    declared = {volume.name: volume for one in deployment.services.values() for volume in one.volumes if volume.name}
    for member in planned.project.members:
        name = service_name(member.name)
        service, original = deployment.services.get(name), written.services.get(name)
        inventory.obstacles += check_way_back(member.container)
        if service is None and original is None:  # the converter has said why
            continue
        if service is None:
            inventory.remarks.append(f"{member.name} stops in Docker, but the file has no service of this name")
        for mount in member.container.mounts:
            volume = _find_volume(service, mount) or declared.get(names.get(mount.source, ""))
            if volume is None:
                _check_unmounted(inventory, member, mount, service, original)
            elif volume.name is not None:
                _add_copy(inventory, planned, member, mount, volume)
    _check_sharing(inventory, planned, outsiders)
    _add_images(inventory, planned, deployment)
    inventory.remarks = [*dict.fromkeys(inventory.remarks)]
    inventory.obstacles = [*dict.fromkeys(inventory.obstacles)]
    return inventory


def check_way_back(container: Container) -> Iterator[Obstacle]:
    """Yield an obstacle if Docker could not start a container again after its stop."""
    if container.host_config.auto_remove and container.state.running:
        yield Obstacle(
            f"{container.short_name} was started with --rm: a stop deletes it and its anonymous volumes",
            "start it again without --rm, with its data in named volumes",
        )


def _find_volume(service: Service | None, mount: Mount) -> Volume | None:
    target = posixpath.normpath(mount.destination)
    return next((one for one in service.volumes if posixpath.normpath(one.target) == target), None) if service else None


def _has_target(service: Service | None, mount: Mount) -> bool:
    """Return whether a service gets a mount's content as files, or within a folder of the node."""
    if service is None or mount.type != "bind":
        return False
    is_file = any(is_inside(file.target, mount.destination) for file in service.files)
    return is_file or any(one.host and is_inside(mount.destination, one.target) for one in service.volumes)


def _check_unmounted(
    inventory: Inventory, member: Member, mount: Mount, service: Service | None, original: Service | None
) -> None:
    """Add a remark or an obstacle for a mount at whose target the file has no volume."""
    is_device = is_inside(mount.source, "/dev") or mount.source.endswith("/docker.sock")
    if "tmpfs" in (mount.type, mount.storage) or is_device or mount.destination in _NO_DATA:
        return
    if _has_target(service, mount):
        is_copy = service is not None and any(is_inside(file.target, mount.destination) for file in service.files)
        if is_copy and mount.rw and _is_changed_since_start(mount.source, member.container):
            inventory.obstacles.append(
                Obstacle(
                    f"{mount.source} has changed since the container started, but as a part of `files`, "
                    f"{member.name} could not write {mount.destination}",
                    "mount a folder that contains it, in Docker or with `host` in the file; "
                    "if the app only reads it, mount it with :ro or restart the container",
                )
            )
    elif service is None or _find_volume(original, mount) is not None or _has_target(original, mount):
        inventory.remarks.append(f"{member.name}: the file lacks {mount.destination}, so {_show(mount)} is not copied")
    elif mount.type != "bind" or Path(mount.source).exists():
        inventory.obstacles.append(
            Obstacle(
                f"{member.name} would start without {mount.destination}: zlayer cannot mount {_show(mount)} alone",
                "mount a folder that contains it, in Docker or with `host` in the file; or write it below `files`",
            )
        )


def _is_changed_since_start(path: str, container: Container) -> bool:
    with suppress(OSError, ValueError):
        return Path(path).stat().st_mtime > datetime.fromisoformat(container.state.started_at).timestamp()
    return False


def _show(mount: Mount) -> str:
    if mount.type != "volume":
        return mount.source
    return f"the volume at {mount.destination}" if is_anonymous(mount) else f"the volume {mount.name}"


def _add_copy(inventory: Inventory, planned: Planned, member: Member, mount: Mount, volume: Volume) -> None:
    """Add the folder of a mount that becomes a named volume, or the reason why it cannot be copied."""
    name, host = volume.name or "", planned.facts.host
    by_hand = f"write `host: FOLDER` instead of `name: {name}` in the file"
    if "tmpfs" in (mount.type, mount.storage):
        inventory.remarks.append(f"{name} is in memory in Docker; on zlayer it is on the disk, and starts empty")
        return
    if mount.storage:
        why = f"Docker mounts {_show(mount)} from {mount.storage} only while a container uses it"
        fix = f"mount it on the node, and {by_hand}"
    elif host.info.shifts_owners and member.container.other_settings.get("UsernsMode") != "host":
        why = f"Docker runs rootless or with userns-remap, so the files of {_show(mount)} would have wrong owners"
        fix = f"copy them with `docker cp --archive`, and {by_hand}"
    elif is_anonymous(mount) and SWARM_SERVICE in member.container.labels:
        why = f"Swarm deletes {_show(mount)} of {member.name} when it stops the container"
        fix = f"give the service a named volume in Docker, or remove the volume {name} from the file"
    elif volume.per_replica:
        why, fix = f"the volume {name} has per_replica, but there is one copy of its data", "remove per_replica"
    elif not Path(mount.source).is_dir():
        why, fix = f"{mount.source} is not on this machine", "run the command on the Docker host, as root"
    elif inventory.folders.setdefault(name, mount.source) != mount.source:
        why = f"the volume {name} would get both {inventory.folders[name]} and {mount.source}"
        fix = "use two names in the file"
    else:
        if mount.name in host.volumes and "device" in host.volumes[mount.name].options:
            inventory.remarks.append(f"{name} is copied from {mount.source}; to keep using that folder, {by_hand}")
        return
    inventory.obstacles.append(Obstacle(why, fix))


def _check_sharing(inventory: Inventory, planned: Planned, outsiders: Sequence[Container]) -> None:
    """Add an obstacle for each copy that separates containers which share files."""
    project = planned.project
    names = {folder: name for name, folder in inventory.folders.items()}
    for outer, inner in find_nested(names, [member.container for member in project.members]):
        inventory.obstacles.append(
            Obstacle(
                f"{names[inner]} is a folder in the volume {names[outer]}; as two volumes they would share no files",
                f"mount {names[outer]} whole in each service, or write `host: FOLDER` instead of both names",
            )
        )
    own = {container.labels.get(PROJECT) for container in project.containers} - {None}
    for folder, name in names.items():
        for user in list_users(folder, project.containers, outsiders):
            if user.state.running:
                why = f"{user.short_name} also uses the volume {name}, and would not share the copy"
                fix = f"stop it, or write `host: {folder}` instead of `name: {name}` in the file"
                inventory.obstacles.append(Obstacle(why, fix))
            elif user.labels.get(PROJECT) not in own:
                inventory.remarks.append(f"the stopped container {user.short_name} keeps the old data of {name}")


def _add_images(inventory: Inventory, planned: Planned, deployment: Deployment) -> None:
    project, facts = planned.project, planned.facts
    containers = {image_name(member.container, project, facts): member.container for member in project.members}
    for service in deployment.services.values():
        name = service.image.name
        if (container := containers.get(name)) is None:
            if name.startswith(own_images(project)):
                why = f"no container runs {name} any more: the file is older than the containers"
                inventory.obstacles.append(Obstacle(why, "delete the file, and repeat this"))
        elif container.image in facts.host.images:
            inventory.images[name] = container.image
        else:
            why = f"Docker no longer has the image of {container.short_name}"
            fix = f"create the container again from a current image, or write another image for {service.name}"
            inventory.obstacles.append(Obstacle(why, fix))
