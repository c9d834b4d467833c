"""Finds what the server keeps of a mounted path for a sender who lacks all of its files that git ignores."""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from zlayer.cli.ship.deployed import Deployed
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.model.origins import SentLayer, SentPath


class KeptLayers(NamedTuple):
    """The lowest layers of the running image that have all kept files. The sender's own files are one more layer."""

    layers: Sequence[SentLayer]
    names: set[str]
    is_whole: bool  # the running image has no other files


class KeptFiles:
    """The mounted paths of the running revision."""

    def __init__(self, client: ApiClient, deployment: str, deployed: Deployed) -> None:
        self._client, self._deployment, self._deployed = client, deployment, deployed
        self.can_list = deployed.keeps_origins

    def find_image(self, source: str) -> str:
        """Return the running image of a path; empty: it has none."""
        return next((one.get("image", "") for _, one in self._deployed.mounts if one.get("source") == source), "")

    def find_record(self, source: str) -> SentPath | None:
        """Return what the sender of the running image has recorded."""
        origins = self._deployed.view.origins
        record = origins.paths.get(source) if origins is not None else None
        return record if record is not None and record.image == self.find_image(source) else None

    def find_databases(self, source: str) -> dict[str, tuple[str, str]]:
        """Return `SentPath.databases`, which describes the volume whichever image runs."""
        origins = self._deployed.view.origins
        return origins.paths[source].databases if origins is not None and source in origins.paths else {}

    def find_layers(self, source: str, select: Callable[[Iterable[str]], set[str]]) -> KeptLayers | None:
        """Return the layers with the files that `select` keeps; None: it keeps none. Raises ApiError."""
        path = deployment_path(self._deployment, "/sent-files")
        layers = self._client.get(path, list[SentLayer], image=self.find_image(source))
        files = {name for layer in layers for name in layer.files}
        if not (names := select(files)):
            return None
        depth = max(number for number, layer in enumerate(layers, 1) if not names.isdisjoint(layer.files))
        return KeptLayers(layers[:depth], names, names == files)
