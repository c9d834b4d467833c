"""Builds images on a builder node of the cluster, and chooses between it and the programs of this machine."""

import io
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO

import click

from zlayer.cli.images.local_images import Blob, LocalImage
from zlayer.cli.images.piped_archive import folder_for_large_files
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.output import printable
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.build_core import PROGRAMS, BuildOrder, advise_on_lock, advise_on_syntax
from zlayer.cli.ship.builders import Builder, BuiltImage, choose_program, join_built, print_last_lines
from zlayer.cli.ship.context_archive import write_archive
from zlayer.cli.ship.programs import MAX_OUTPUT_BYTES, last_lines
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.responses import decode_response
from zlayer.errors import BuildFailedError, ImageError, MissingToolError, UnreachableError
from zlayer.model.builds import STARVED, BuilderView, BuildLine, may_build
from zlayer.model.builds import BuiltImage as BuiltRecord

PATH = "/api/v1/builds"


def choose_builder(client: ApiClient, name: str = "") -> Builder:
    """Return the program or node called `name`, else the first program that answers, else a builder node.

    Raises MissingToolError, ApiError.
    """
    if name and name not in PROGRAMS:
        return NodeBuilder(client, client.get(f"{PATH}/builder", BuilderView, builder=name).node)
    try:
        return choose_program(client, name)
    except MissingToolError as exc:
        if name:
            raise
        try:
            return NodeBuilder(client, client.get(f"{PATH}/builder", BuilderView).node)
        except ApiError as refusal:
            command, where = refusal.fix, client.transport.where
            if where.startswith("ssh://") and command.endswith("builder=yes"):  # this also installs buildah
                command = f"zlayer machine add {where} --label builder=yes"
            fix = f"{exc.fix}; or let a node build: {command}"
            raise MissingToolError(exc.what, why=exc.why, fix=fix) from None


class NodeBuilder:
    """A builder node. The server stores what it builds, so that nothing of an image passes through this machine."""

    def __init__(self, client: ApiClient, node: str) -> None:
        self._client = client
        self.name = node
        self.export_s = 0.0  # the export is part of the build
        self.scratch: Path | None = None

    def build(self, order: BuildOrder, line: StatusLine, opened: ExitStack) -> BuiltImage:
        """Build one image. Raises BuildFailedError, InvalidError, ApiError."""
        del opened  # nothing is kept on this machine
        try:
            return join_built({platform: self._build_for(platform, order, line) for platform in order.platforms})
        except ApiError as exc:  # a node that has just failed is still chosen, until its lease expires
            if exc.problem_type.rpartition(":")[2] == UnreachableError.code:
                current_hooks().on_lost_builder(self.name)
            raise

    def _build_for(self, platform: str, order: BuildOrder, line: StatusLine) -> LocalImage:
        output = b""
        with tempfile.TemporaryFile(dir=folder_for_large_files()) as archive:
            line.show("packing the context")
            write_archive(order, platform, archive)
            size_bytes = archive.tell()
            archive.seek(0)
            line.show(f"sending {size_bytes / (1 << 20):.1f} MiB to {self.name}")
            answer = self._client.upload_and_follow(PATH, archive, size_bytes=size_bytes, builder=self.name)
            for raw in answer:
                part = decode_response(raw, BuildLine, self.name)
                if part.image is not None:
                    return _stored_image(part.image)
                if part.error is not None:
                    line.clear()
                    print_last_lines(f"the build on {self.name}", output)
                    if part.error.get("code") == UnreachableError.code:
                        current_hooks().on_lost_builder(self.name)
                    texts = {name: part.error.get(name, "") for name in ("where", "why", "fix")}
                    texts["fix"] = advise_on_syntax("buildah", output, output) or advise_on_lock(output) or texts["fix"]
                    raise BuildFailedError(
                        f"{part.error.get('what', 'the build failed')}; nothing was deployed", **texts
                    )
                if part.output.startswith(STARVED):
                    line.clear()
                    click.echo(f"warning: {self._advise_on_starvation(part.output)}", err=True)
                    continue
                output = (output + part.output.encode())[-MAX_OUTPUT_BYTES:]
                line.show(printable(last_lines(output, 1)[-1]) if output.strip() else "")
        raise UnreachableError("the connection to the API was lost", why="the answer ended during the build")

    def _advise_on_starvation(self, report: str) -> str:
        """Return the node's report of a lack of CPU time, with the builders that the user could choose."""
        others = [node.name for node in self._client.nodes() if may_build(node.labels) and node.name != self.name]
        options = [f"--builder {name}" for name in (*others, *filter(shutil.which, PROGRAMS))]
        advice = " or ".join(options) or "zlayer node label NODE builder=yes, for a node with free cores"
        return f"{self.name}: {printable(report.removeprefix('zlayer: ').strip())}. Try: Ctrl-C, then {advice}"


def _stored_image(image: BuiltRecord) -> LocalImage:
    """Return an image whose layers are on the server."""
    config, *layers, manifest = image.blobs
    return LocalImage(
        manifest=Blob(manifest.digest, manifest.size_bytes, lambda: io.BytesIO(image.manifest)),
        blobs=(
            Blob(config.digest, config.size_bytes, lambda: io.BytesIO(image.config)),
            *(Blob(layer.digest, layer.size_bytes, _refuse_to_open) for layer in layers),
        ),
        names=(),
        layers=frozenset(layer.digest for layer in layers),
    )


def _refuse_to_open() -> BinaryIO:
    raise ImageError("the server no longer has a layer of the image", fix="type the same again")
