"""Builds an image with a program of this machine."""

import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Protocol

import click
import msgspec

from zlayer.cli.images.local_images import LocalImage, join_platforms, open_images
from zlayer.cli.images.piped_archive import folder_for_large_files
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import SentImage, send_image
from zlayer.cli.output import printable
from zlayer.cli.ship.build_core import (
    ARCHIVE,
    ID_FILE,
    INSPECT_BUILDER,
    INSPECT_CONTEXT,
    LAYOUT,
    PROGRAMS,
    BuildOrder,
    advise_on_database,
    advise_on_lock,
    advise_on_machine,
    advise_on_snap,
    advise_on_syntax,
    build_command,
    build_into_layout,
    build_into_store,
    can_write_layout,
    export_command,
    find_lock_error,
    find_pushed_digest,
    is_legacy_builder,
    needs_store,
)
from zlayer.cli.ship.known_layers import KnownLayers
from zlayer.cli.ship.layout_registry import serve_layout, write_index
from zlayer.cli.ship.programs import Finished, answer_of, last_lines, run_program
from zlayer.client.api_client import ApiClient
from zlayer.errors import BuildFailedError, MissingToolError
from zlayer.model.builds import ignore_files
from zlayer.model.platform import parse_platform, this_platform

SHOWN_LINES = 20
# After the error, BuildKit quotes the failed step. All lines of a long one would leave no room for the error
_QUOTED_STEP = re.compile(rb"(?m)^( *\d+ \| >>> .*\n)(?: *\d+ \| >>> .*\n)+")


class BuiltImage(Protocol):
    """An image that was built, and is not yet on the node."""

    @property
    def ports(self) -> tuple[int, ...]:
        """The TCP ports that it exposes."""

    def send(self, client: ApiClient, name: str, line: StatusLine) -> SentImage:
        """Store it on the node under the name, with its digest as the tag."""


class Builder(Protocol):
    """Builds images. `name`: what the user sees."""

    name: str
    export_s: float  # the time so far for reading built images out of the builder's store
    scratch: Path | None  # the folder for temporary files that it reads or writes; None: any

    def build(self, order: BuildOrder, line: StatusLine, opened: ExitStack) -> BuiltImage:
        """Build one image, which exists until `opened` is closed. Raises BuildFailedError."""


def choose_program(client: ApiClient, name: str = "") -> Builder:
    """Return the program called `name`, else the first one that answers. Raises MissingToolError."""
    silent: dict[str, str] = {}
    for program in (name,) if name else PROGRAMS:
        questions = [(program, "version"), *((INSPECT_BUILDER, INSPECT_CONTEXT) if program == "docker" else ())]
        with ThreadPoolExecutor() as threads:
            answer, *details = threads.map(answer_of, questions)
        if answer is None:
            continue
        if answer.code == 0:
            for other, why in silent.items():
                click.echo(f"warning: {other} does not answer, so {program} builds: {printable(why)}", err=True)
            # Debian's package podman-docker calls podman `docker`
            if program == "docker" and b"podman" in answer.output.lower():
                return ProgramBuilder("podman", answer.output, KnownLayers(client))
            return ProgramBuilder(program, answer.output, KnownLayers(client), *details)
        silent[program] = " ".join(last_lines(answer.output, 1))
    if silent:
        raise MissingToolError(
            "no program that builds images answers",
            why="; ".join(f"{program}: {why}" for program, why in silent.items()),
            fix="start it, and check: docker version",
        )
    raise MissingToolError(
        f"{name} is not installed" if name else "this machine has no program that builds images",
        why="" if name else f"none of {', '.join(PROGRAMS)} is installed",
        fix=_how_to_install(name),
    )


class ProgramBuilder:
    """A program of this machine: docker, podman, buildah or nerdctl."""

    def __init__(
        self,
        program: str,
        version_output: bytes,
        known_layers: KnownLayers,
        builder: Finished | None = None,
        context: Finished | None = None,
    ) -> None:
        """`builder`, `context`: docker's answers to INSPECT_BUILDER and INSPECT_CONTEXT; None for other programs."""
        self.name = program
        self.export_s = 0.0
        self.scratch = _find_snap_folder(program)
        self._version_output = version_output
        self._known_layers = known_layers
        self._docker_builder = None if builder is None else builder.output
        self._is_daemon_local = context is not None and context.output.startswith(b"unix://")

    def build(self, order: BuildOrder, line: StatusLine, opened: ExitStack) -> BuiltImage:
        """Build one image, which exists until `opened` is closed. Raises BuildFailedError."""
        docker, variable = self._docker_builder, os.environ.get("DOCKER_BUILDKIT", "")
        is_legacy = docker is not None and is_legacy_builder(docker, variable)
        if is_legacy and order.file.read_bytes().startswith(b"# Written by zlayer "):
            raise MissingToolError(
                "docker would copy .env and other private files into the image",
                why=f"without BuildKit, it does not read {order.file.name}.dockerignore",
                fix="install the package docker-buildx(-plugin), and unset DOCKER_BUILDKIT",
            )
        images = {platform: self._build_for(platform, order, line, opened) for platform in order.platforms}
        return join_built(images)

    def _build_for(self, platform: str, order: BuildOrder, line: StatusLine, opened: ExitStack) -> LocalImage:
        parent = self.scratch or folder_for_large_files()
        folder = Path(opened.enter_context(tempfile.TemporaryDirectory(prefix="zlayer-ship-", dir=parent)))

        if "," in str(order.file):  # podman and buildah read the path as a list of files
            link = folder / order.file.name.replace(",", "")
            for own, original in zip(ignore_files(str(link)), ignore_files(str(order.file)), strict=True):
                if own != original and Path(original).exists():
                    Path(own).symlink_to(original)
            link.symlink_to(order.file)
            order = msgspec.structs.replace(order, file=link)

        def run(words: list[str]) -> Finished:
            return run_program(words, folder, lambda text: line.show(printable(text)))

        known = self._known_layers
        # without the image's name: all environments and previews of a folder share their layers
        result, key = folder / ARCHIVE, f"{order.context} {order.file} {order.target} {platform}"
        if self._docker_builder is not None and needs_store(self._docker_builder):
            finished = run(build_into_store(order, platform))
        elif self._docker_builder is not None and can_write_layout(self._docker_builder):
            result = folder / LAYOUT
            known.write_placeholders(key, order.name, result)
            finished = run(build_into_layout(order, platform, is_plain=known.accepts_deltas(order.name)))
        else:
            finished = run(build_command(self.name, order, platform, is_plain=known.accepts_deltas(order.name)))
        if finished.code == 0 and not result.exists():
            id_file = folder / ID_FILE
            image_id = id_file.read_text().strip() if id_file.exists() else ""
            started_at = time.monotonic()
            if self.name == "docker" and self._push_into_layout(image_id, key, order.name, folder / LAYOUT, run):
                result = folder / LAYOUT
            else:
                finished = run(export_command(self.name, order, platform, image_id))
            self.export_s += time.monotonic() - started_at
        if finished.code != 0:
            platforms, is_mac = (platform, str(this_platform())), sys.platform == "darwin"
            fix = advise_on_machine(self._docker_builder, finished.output, platforms, is_mac=is_mac)
            fix = fix or advise_on_syntax(self.name, self._version_output, finished.output)
            fix = fix or advise_on_database(finished.output) or advise_on_lock(finished.output)
            if self.scratch is not None:
                fix = fix or advise_on_snap(self.name, order.context, Path.home().resolve())
            raise _failure(self.name, order, finished, fix)
        image = opened.enter_context(open_images(result, parse_platform(platform), is_one=True))[0]
        if result.is_dir():
            known.note(key, image)
        return image

    def _push_into_layout(
        self, image_id: str, key: str, reference: str, layout: Path, run: Callable[[list[str]], Finished]
    ) -> bool:
        """Export only the layers that the node lacks from docker's store. Return False if that fails: a daemon
        on another machine, in a virtual machine or in its own network does not reach this loopback address."""
        if sys.platform != "linux" or not self._is_daemon_local:
            return False
        self._known_layers.write_placeholders(key, reference, layout)
        with suppress(OSError), serve_layout(layout, key) as address:
            name = f"{address}/zlayer-ship:latest"
            try:
                run(["docker", "tag", image_id, name])
                digest = find_pushed_digest(run(["docker", "push", name]).output)
            finally:
                answer_of(["docker", "rmi", "--no-prune", name])
            if digest:
                write_index(layout, digest)
                return True
        return False


def join_built(images: Mapping[str, LocalImage]) -> BuiltImage:
    """Return the images of all platforms as one."""
    return _ReadableImage(next(iter(images.values())) if len(images) == 1 else join_platforms(images))


class _ReadableImage:
    """An image whose configuration can be read here."""

    def __init__(self, image: LocalImage) -> None:
        self._image = image

    @property
    def ports(self) -> tuple[int, ...]:
        """The TCP ports that it exposes."""
        with self._image.blobs[0].open() as file:
            config = msgspec.json.decode(file.read())
        exposed = (config.get("config") or {}).get("ExposedPorts") or {}
        pairs = [port.partition("/") for port in exposed]
        return tuple(sorted(int(port) for port, _, protocol in pairs if port.isdigit() and protocol in ("", "tcp")))

    def send(self, client: ApiClient, name: str, line: StatusLine) -> SentImage:
        """Store it on the node under the name, with its digest as the tag."""
        return send_image(client, self._image, name, line, is_built=True)


def print_last_lines(program: str, output: bytes) -> None:
    """Print the end of a program's output. Package managers print many lines after an error about a lock file."""
    click.echo(f"  the last lines of {program}:", err=True)
    lines = last_lines(_QUOTED_STEP.sub(rb"\1", output), SHOWN_LINES)
    if (error := last_lines(find_lock_error(output), 1)) and error[0] not in lines:
        lines = [*error, "…", *lines]
    for line in lines:
        click.echo(f"  | {printable(line)}", err=True)


def _failure(program: str, order: BuildOrder, finished: Finished, fix: str) -> BuildFailedError:
    """Print the end of the program's output, and return the error."""
    print_last_lines(program, finished.output)
    return BuildFailedError(
        f"{order.name.rpartition('/')[2]} could not be built; nothing was deployed",
        where=str(order.context),
        why=f"{program} exited with {finished.code}",
        fix=fix or f"correct {order.file.name}, and type the same again",
    )


def _find_snap_folder(program: str) -> Path | None:
    """Return the folder that a snap may write, its SNAP_USER_COMMON; None: the program is no snap. A snap has its own
    /tmp and no /var/tmp, and its command is a link to the program `snap`."""
    if Path(shutil.which(program) or program).resolve().name != "snap":
        return None
    folder = Path.home() / "snap" / program / "common"
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def _how_to_install(program: str) -> str:
    """Return how to install the program, or any that builds images, on this machine."""
    if sys.platform == "darwin":
        return "install Docker Desktop, or: brew install podman && podman machine init --now"
    if program in ("", "podman", "buildah"):
        for manager in ("apt-get", "dnf"):
            if shutil.which(manager):
                return f"sudo {manager} install -y {program or 'buildah'}"
    return f"install {program or 'docker, podman or buildah'}"
