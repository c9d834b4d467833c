"""Builds the images of a deployment and sends them to the node."""

import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

import click

from zlayer.cli.images.push import node_platforms
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import SentImage
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.builders import Builder, BuiltImage
from zlayer.cli.ship.context_secrets import list_secret_files, secrets_warning
from zlayer.cli.ship.context_size import context_warning
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.node_builder import choose_builder
from zlayer.cli.ship.orders import image_name, make_order, shared_builds
from zlayer.client.api_client import ApiClient
from zlayer.model.deployment import BuildSpec
from zlayer.model.node import ARCHITECTURE_LABEL
from zlayer.model.platform import parse_platform
from zlayer.spec.reference import BUILT_REGISTRY


class ImageBuilds:
    """Builds for one node. The builder is chosen when the first image is built."""

    def __init__(self, client: ApiClient, builder: str) -> None:
        """`builder`: a program or a node; empty: the first one that answers."""
        self._client = client
        self._wanted = builder
        self._builder: Builder | None = None
        self._secret_files: Sequence[Path] = ()
        self._variables: Mapping[str, str] | None = None
        self._warnings: set[str] = set()  # several images may have the same context

    def build_and_send(self, source: Source) -> dict[str, str]:
        """Build all images, then send them, and return their names by service.

        Raises MissingToolError, InvalidError, BuildFailedError, ApiError.
        """
        deployment, folder = source.parse(), source.folder
        if shared_builds(deployment):
            self._secret_files = list_secret_files(source.path, deployment, source.compose_files)
        self._variables = source.values.variables if source.values is not None else None
        names: dict[str, str] = {}
        sent: list[SentImage] = []
        with StatusLine(is_logged=True) as line, ExitStack() as opened:
            images = []
            for build, services in shared_builds(deployment):
                name = image_name(deployment.name, services[0])
                selectors = [deployment.services[service].placement.node_selector for service in services]
                images.append((self._build(name, build, folder, self._platforms(selectors), line, opened), services))
            for image, services in images:
                for service in services:
                    sent.append(image.send(self._client, image_name(deployment.name, service), line))
                    names[service] = sent[-1].name
        if sent:
            click.echo(f"sent      {_sent_text(sent)}", err=True)
        return names

    def exposed_ports(self, dockerfile: Path) -> tuple[int, ...]:
        """Build an image, and return the TCP ports that it exposes, also by its base image."""
        folder, build = dockerfile.absolute().parent, BuildSpec(file=dockerfile.name)
        with StatusLine(is_logged=True) as line, ExitStack() as opened:
            return self._build(f"{BUILT_REGISTRY}/web", build, folder, self._platforms(), line, opened).ports

    def _build(
        self,
        name: str,
        build: BuildSpec,
        folder: Path,
        platforms: tuple[str, ...],
        line: StatusLine,
        opened: ExitStack,
    ) -> BuiltImage:
        if self._builder is None:
            current_hooks().before_build()
            self._builder = choose_builder(self._client, self._wanted)
        started_at, earlier_export_s = time.monotonic(), self._builder.export_s
        with tempfile.TemporaryDirectory(prefix="zlayer-secrets-", dir=self._builder.scratch) as secrets:
            with current_hooks().with_values():
                order = make_order(name, build, folder, platforms, Path(secrets), self._variables)
            warnings = context_warning(order.context, str(order.file)), secrets_warning(order, self._secret_files)
            for warning in warnings:
                if warning and warning not in self._warnings:
                    self._warnings.add(warning)
                    click.echo(f"warning: {warning}", err=True)
            image = self._builder.build(order, line, opened)
        line.clear()
        took_s = time.monotonic() - started_at
        how = f"with {self._builder.name}, {' and '.join(platforms)}, {took_s:.0f} s"
        if (export_s := self._builder.export_s - earlier_export_s) >= 1:
            how += f", of which {export_s:.0f} s to export it"
        click.echo(f"built     {name.rpartition('/')[2]}  {how}", err=True)
        return image

    def _platforms(self, selectors: Sequence[Mapping[str, str]] = ()) -> tuple[str, ...]:
        """Return the platform of the node that stores the image, and those of other nodes that may run it.

        `selectors`: the node selectors of the services that run the image.
        """
        with self._client.read_ahead("GET", ("/api/v1/node", "/api/v1/images/platforms", "/api/v1/nodes")):
            platforms, nodes = node_platforms(self._client), self._client.nodes()
        found = {parse_platform(platform).architecture: platform for platform in platforms}
        for node in nodes:
            architecture = node.labels.get(ARCHITECTURE_LABEL, "")
            if architecture and any(selector.items() <= node.labels.items() for selector in selectors):
                found.setdefault(architecture, f"linux/{architecture}")
        return tuple(found.values())


def _sent_text(images: Iterable[SentImage]) -> str:
    """Return how many layers were sent. Configurations and manifests are not counted, but their bytes are."""
    images = [*images]
    size_mib = sum(image.sent_bytes for image in images) / (1 << 20)
    size_mib = max(size_mib, 0.1)  # a small layer is more than nothing
    new_layers = sum(image.new_layers for image in images)
    existing = sum(image.layers for image in images) - new_layers
    sent = f"{new_layers} new layer{'s' * (new_layers != 1)}, {size_mib:.1f} MiB" if new_layers else "no new layers"
    if new_layers and any(image.whole_bytes for image in images):
        sent += (
            f" of {max(sum(image.whole_bytes or image.sent_bytes for image in images) / (1 << 20), size_mib):.1f} MiB"
        )
    return f"{sent}; {existing} {'was' if existing == 1 else 'were'} there" if existing else sent
