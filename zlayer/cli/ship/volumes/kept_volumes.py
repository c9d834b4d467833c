"""Keeps the volumes of a deployment in a deployment file that `zlayer ship` writes again, as for a fresh checkout."""

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Sequence
from http import HTTPStatus
from pathlib import Path

from msgspec.structs import replace

from zlayer.base.files import decode_text
from zlayer.cli.ship.deployed import read_deployed
from zlayer.cli.ship.deployment_file import FILE, OWN_IMAGE_HEADER, Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.looks import edits_core
from zlayer.cli.ship.volumes.heirs_core import Kept, assign_volumes
from zlayer.cli.spec.files import read_if_exists
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.convert.apps.storage import DATA
from zlayer.errors import ConflictError
from zlayer.model.deployment import WRITTEN_DOCKERFILE, Service, Volume
from zlayer.model.storage import data_files_core as rules
from zlayer.model.storage.data_files import LINKED_FOLDER, write_link_step
from zlayer.model.storage.mounted_volumes import MountedVolume, MountedVolumes, describe_mounts
from zlayer.spec.flow import to_flow_style
from zlayer.spec.reference import BUILT_REGISTRY
from zlayer.spec.scalar_shapes import MEMORY

_LINKED_VOLUME = re.compile(rf"{LINKED_FOLDER}(-\d+)?")


def read_mounted(client: ApiClient, deployment: str) -> MountedVolumes:
    """Return the volumes that a deployment mounts, or mounted before `zlayer down`. Raises ApiError."""
    try:
        return client.get(deployment_path(deployment, "/mounted-volumes"), MountedVolumes)
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
    # A server of an earlier release only shows the file of a running deployment
    deployed = read_deployed(client, deployment, "", "")
    spec = Source(Path(FILE), deployed.view.spec).parsed.deployment if deployed.is_running else None
    return MountedVolumes() if spec is None else describe_mounts(spec, BUILT_REGISTRY)


def keep_volumes(source: Source, before: MountedVolumes, leave: Collection[str], dialog: Dialog) -> Source:
    """Return the source with the deployment's volumes, except those named in `leave`.

    Raises ConflictError if a volume with files would stay unused.
    """
    guess = source.parse()
    given_up = [one for one in before.volumes if one.name in leave or f"{guess.name}/{one.name}" in leave]
    before = replace(before, volumes=tuple(one for one in before.volumes if one not in given_up))
    assignment = assign_volumes(before, guess)
    text, files, left = source.text, dict(source.files), [*assignment.left]
    for name, volumes in assignment.volumes.items():
        service = guess.services[name]
        if tuple(volumes) != service.volumes:
            needs_backup = service.rtype == "service" and service.static is None
            text = edits_core.set_volumes(text, name, [*map(format_volume, volumes)], needs_backup=needs_backup)
    for kept in (one for one in assignment.kept if one.is_added):
        variables = dict(_list_variables(source, kept, guess.services[kept.service]))
        text = edits_core.add_variables(text, kept.service, variables)
        if not variables and not _add_links(source, kept, guess.services[kept.service], files):
            left.append(kept.volume)
    if with_files := [*{volume.name: volume for volume in left if volume.has_files}.values()]:
        raise _refuse(source, with_files)
    if assignment.kept:
        source = _with_files(source, text, files)
        for kept in assignment.kept:
            if all(one.name != kept.volume.name for one in source.parse().services[kept.service].volumes):
                raise _refuse(source, [kept.volume])
            dialog.say(f"kept      the volume {kept.volume.name} of {guess.name}, at {kept.target} in {kept.service}")
    mounted = {one.name for service in source.parse().services.values() for one in service.volumes}
    for volume in (one for one in given_up if one.name not in mounted):
        dialog.say(f"left      the volume {guess.name}/{volume.name}: its files stay on the server, unused")
    return source


def _with_files(source: Source, text: str, files: dict[Path, str]) -> Source:
    changed = replace(source, text=text, files={**files, source.path: text})
    return changed if source.with_passwords is None else replace(changed, with_passwords=lambda: changed)


def format_volume(volume: Volume) -> str:
    """Return an entry of `volumes` as YAML."""
    options = {
        "read_only": volume.read_only,
        "per_replica": volume.per_replica,
        "shared": volume.shared,
        "subpath": volume.subpath,
        "size": volume.size_bytes and MEMORY.write(volume.size_bytes),
    }
    return to_flow_style(
        {"name": volume.name, "target": volume.target, **{key: one for key, one in options.items() if one}}
    )


def _list_variables(source: Source, kept: Kept, service: Service) -> Iterator[tuple[str, str]]:
    """Yield the deployed variables that lead into the volume. The guess may have had them from a laptop's .env."""
    deployed = source.deployed.services.get(kept.former_service, {}) if source.deployed is not None else {}
    path_or_url = re.compile(rf"([\w+]+:/*)?{re.escape(kept.target)}(/[\w./?=&-]*)?")
    for name, value in deployed.get("env", {}).items():
        if name not in service.env and path_or_url.fullmatch(str(value)):
            yield name, value


def _add_links(source: Source, kept: Kept, service: Service, files: dict[Path, str]) -> bool:
    """Add to the Dockerfile the links by which the app has reached files in the volume. Return False if they are
    needed, and cannot be made."""
    is_linked = _LINKED_VOLUME.fullmatch(posixpath.basename(kept.target))
    build = service.image.build
    if build is None or not (is_linked or kept.target == DATA):
        return True
    path = source.folder / build.context / (build.file or "Dockerfile")
    written = next((one for one in files if one.resolve() == path.resolve()), None)
    if written is None:  # the project's own Dockerfile has the links, or never had any
        return not is_linked or kept.target in decode_text(read_if_exists(str(path)) or b"", errors="replace")
    if kept.volume.files is None:
        return not is_linked
    # A link in place of code would hide each new version of it
    names = (name for name in kept.volume.files if rules.may_be_data(name, "no-code"))
    names = (name for name in names if rules.name_database(name) == name)
    if is_linked:
        folder = posixpath.dirname(kept.target)
    else:
        folder = re.findall(r"(?m)^WORKDIR (\S+)", files[written])[-1]
        names = (name for name in names if name.endswith(rules.SQLITE_SUFFIXES))
    steps = [write_link_step(posixpath.join(folder, name), kept.target) for name in names]
    if steps := [step for step in steps if step not in files[written]]:
        files[written] = edits_core.append_build_steps(files[written], steps)
    return True


def _refuse(source: Source, volumes: Sequence[MountedVolume]) -> ConflictError:
    written = FILE if source.text.startswith(OWN_IMAGE_HEADER) else f"{FILE} and {WRITTEN_DOCKERFILE}"
    return refuse_left(source.parse().name, volumes, written)


def refuse_left(deployment: str, volumes: Sequence[MountedVolume], written: str) -> ConflictError:
    """Return the refusal to leave volumes behind. `written`: the files that the checkout lacks."""
    names = ", ".join(volume.name for volume in volumes)
    mounts = (volume.mounts[0] for volume in volumes)
    places = ", ".join(f"{mount.service} at {mount.volume.target}" for mount in mounts)
    options = shlex.join(word for volume in volumes for word in ("--leave-volume", volume.name))
    return ConflictError(
        f"nothing was deployed, because {deployment} would run without its data in the volume {names}",
        why=f"this folder has no {FILE}, and no service of a new one can take the place of {places}",
        fix=f"commit the {written} that an earlier ship wrote, or a {FILE} that mounts the volume. "
        f"To go on without that data, which deletes nothing, add {options}",
    )
