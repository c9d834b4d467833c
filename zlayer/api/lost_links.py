"""Finds the SQLite databases in volumes that a service reaches by a link in its image, and that a new image lacks.

Without the link, the app makes an empty database in its container, and the rows lie unused in the volume.
"""

import asyncio
import contextlib
import posixpath
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from zlayer.api.deleted_files import ASK_S, UNPACK_S
from zlayer.api.deps import ServerDeps
from zlayer.errors import ZlayerError
from zlayer.link.work import FindSqlite
from zlayer.model.deployment import Deployment, ImageSpec, Service, Volume
from zlayer.model.plan import Loss
from zlayer.model.storage.data_files import write_link_step
from zlayer.model.storage.data_files_core import is_inside
from zlayer.model.storage.own_files import is_mounted
from zlayer.node.images import StoredImage, look_up
from zlayer.spec.reference import BUILT_REGISTRY


class Link(NamedTuple):
    """A symbolic link in an image. `end`: the file or folder in a volume to which it leads."""

    path: str
    end: str


async def find_lost_links(deps: ServerDeps, spec: Deployment, old: Service, new: Service) -> list[Loss]:
    """Return the losses of a service. Asks a node only if the running image has a link into one of its volumes."""
    places = {(one.name, one.target, one.subpath) for one in new.volumes}
    volumes = [one for one in old.volumes if one.name and (one.name, one.target, one.subpath) in places]
    if not volumes or (old.image.name, old.image.digest) == (new.image.name, new.image.digest):
        return []
    losses = []
    with contextlib.suppress(ZlayerError, OSError, TimeoutError):  # a lost node must not hold up a deploy
        before = await _unpack(deps, old.image, may_pull=old.image.name.startswith(BUILT_REGISTRY))
        for volume in volumes:
            if not (links := await asyncio.to_thread(list_links, before.layers, before.config.workdir, volume.target)):
                continue
            after = await _unpack(deps, new.image, may_pull=True)
            # A new variable that names the volume lets the app reach its files without a link
            values = {*(after.config.env | new.env).values()} - {*(before.config.env | old.env).values()}
            for link in await asyncio.to_thread(select_lost, links, after.layers):
                is_replaced = is_mounted(new, link.path) or any(link.end in value for value in values)
                if not is_replaced and any(
                    is_inside(one, link.end) for one in await _list_databases(deps, spec, volume)
                ):
                    losses.append(_describe(f"{spec.name}/{new.name}", volume, link))
    return losses


def list_links(layers: Sequence[Path], workdir: str, target: str) -> list[Link]:
    """Return the image's links into the volume at `target`. Only the folders above the volume, the working directory
    and its subfolders are searched, because an image can have 100,000 files. Raises OSError."""
    home = look_up(layers, workdir or "/")[1]
    inner = (one.path for one in home.entries() if one.is_folder) if home is not None and home.path != "/" else ()
    folders = {*map(str, PurePosixPath(target).parents), workdir or "/", *inner}
    links = (link for folder in sorted(folders) for link in _read_links(layers, folder))
    return [one for one in dict.fromkeys(links) if is_inside(one.end, target) and not is_inside(one.path, target)]


def select_lost(links: Sequence[Link], layers: Sequence[Path]) -> list[Link]:
    """Return the links that an image with these layers lacks. One that the image has in another folder, as after a
    change of WORKDIR, counts as lost: the app may not look there. Raises OSError."""
    return [link for link in links if look_up(layers, link.path)[0] != link.end]


def _read_links(layers: Sequence[Path], folder: str) -> Iterator[Link]:
    found = look_up(layers, folder)[1]
    for entry in found.entries() if found is not None and found.is_folder else ():
        if entry.place.is_symlink() and entry.path.isprintable():
            with contextlib.suppress(OSError):  # a circular link
                yield Link(entry.path, look_up(layers, entry.path)[0])


async def _unpack(deps: ServerDeps, image: ImageSpec, *, may_pull: bool) -> StoredImage:
    images = deps.data.parts.images
    async with asyncio.timeout(UNPACK_S if may_pull else ASK_S):
        credential = await images.credential_of(image)
        return await images.own.ensure(
            image.name, "if_not_present" if may_pull else "never", None, credential, digest=image.digest
        )


async def _list_databases(deps: ServerDeps, spec: Deployment, volume: Volume) -> list[str]:
    """Return the paths that the volume's databases have in a container."""
    paths: list[str] = []
    for key, node in deps.admission.locate_volumes(spec.key).items():
        if key[1] == volume.name:
            with contextlib.suppress(ZlayerError, TimeoutError):
                async with asyncio.timeout(ASK_S):
                    found = await deps.data.parts.nodes.ask(node, FindSqlite(volume=key))
                    paths += found
    top = posixpath.join("/", volume.subpath or "")
    return [posixpath.join(volume.target, posixpath.relpath(one, top)) for one in paths if is_inside(one, top)]


def _describe(service: str, volume: Volume, link: Link) -> Loss:
    """The line is a part of `what`, because `--yes` prints nothing else."""
    if link.end == posixpath.join(volume.target, posixpath.basename(link.path)):
        step = write_link_step(link.path, volume.target)
    else:
        step = f"RUN rm -rf {shlex.quote(link.path)} && ln -s {shlex.join((link.end, link.path))}"
    what = (
        f"{service} would start without its data: the new image lacks the link from {link.path} to the database in "
        f"the volume {volume.name}. To keep the link, append to the Dockerfile: `{step}`"
    )
    return Loss(kind="volume", name=volume.name or "", what=what, confirmed_by="accepts_losses")
