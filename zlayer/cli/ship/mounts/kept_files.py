"""Reads what the server has of the mounted paths, for a sender who may lack some of their files."""

from collections.abc import Collection, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.mounts.files_core import LITTER, unpack_given
from zlayer.cli.ship.mounts.tracked_files import TrackedFiles
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.model.deployment import Deployment
from zlayer.model.origins import SentLayer, SentPath


class KeptLayers(NamedTuple):
    """The layers of the running image that have kept files. The sender's own files are one more layer."""

    layers: Sequence[SentLayer]
    names: set[str]
    is_whole: bool  # the running image has no other files


class KeptFiles:
    """The mounted paths of the running revision. `incomplete`, `kept_files`: see `ValueOrigins`."""

    def __init__(
        self,
        client: ApiClient,
        spec: Deployment,
        deployed: Deployed,
        incomplete: Collection[str] = (),
        kept_files: Collection[str] = (),
    ) -> None:
        self._incomplete, self.lacks_values = {*incomplete, *kept_files}, bool(kept_files)
        self._client, self._deployment, self.deployed = client, spec.name, deployed
        self._layers: dict[str, list[SentLayer]] = {}
        self.can_list = deployed.keeps_origins
        asked = {(name, one.target): one.source for name, service in spec.services.items() for one in service.volumes}
        sources, running = set(asked.values()), {one.get("source") for _, one in deployed.mounts}
        self._unmounted = {
            one["source"]: asked.get((name, one["target"]))
            for name, one in deployed.mounts
            if "source" in one and "name" not in one and one["source"] not in sources
        }
        # A read-only path that takes the place of another has been renamed
        self._former = {new: old for old, new in self._unmounted.items() if new and new not in running}

    def list_dropped(self) -> list[str]:
        """Return the read-only paths with ignored files that are no longer mounted."""
        records = {source: self.find_record(source) for source in self._unmounted.keys() - self._former.values()}
        return sorted(source for source, record in records.items() if record is not None and record.ignored)

    def find_image(self, source: str) -> str:
        """Return the running image of a path; empty: it has none."""
        source = self._former.get(source, source)
        return next((one.get("image", "") for _, one in self.deployed.mounts if one.get("source") == source), "")

    def find_record(self, source: str) -> SentPath | None:
        """Return what the sender of the running image has recorded."""
        origins = self.deployed.view.origins
        record = origins.paths.get(self._former.get(source, source)) if origins is not None else None
        return record if record is not None and record.image == self.find_image(source) else None

    def find_databases(self, source: str) -> dict[str, tuple[str, str]]:
        """Return `SentPath.databases`, which describes the volume whichever image runs."""
        origins = self.deployed.view.origins
        return origins.paths[source].databases if origins is not None and source in origins.paths else {}

    def list_files(self, source: str) -> set[str]:
        """Return the files of a path's running image. Raises ApiError."""
        if source not in self._layers:
            path, image = deployment_path(self._deployment, "/sent-files"), self.find_image(source)
            self._layers[source] = self._client.get(path, list[SentLayer], image=image) if image else []
        return {name for layer in self._layers[source] for name in layer.files}

    def find_layers(self, source: str, names: set[str]) -> KeptLayers:
        """Return the layers with these files of the running image. Raises ApiError."""
        files, layers = self.list_files(source), self._layers[source]
        return KeptLayers([layer for layer in layers if not names.isdisjoint(layer.files)], names, names == files)

    def find_givers(self, source: str, tracked: TrackedFiles, checkout: str, files: set[str]) -> dict[str, set[str]]:
        """Return the ignored ones of the running image's `files`, by the checkout that gave them; empty: it is unknown.
        What git ignored for another checkout counts as ignored, since each user has further rules."""
        last, files = self.find_record(source), {name for name in files if not LITTER.search(name)}
        givers, ignored = unpack_given(last.given, files) if last is not None else {}, tracked.find_ignored(files)
        if checkout in givers and tracked.knows_ignored:
            givers[checkout] &= ignored
        only_sender = last.checkout if last is not None and last.added is None else ""
        givers.setdefault(only_sender, set()).update(ignored.difference(*givers.values()))
        return givers

    def list_incomplete(self, source: str) -> set[str]:
        """Return the files of a path that lack a secret here."""
        paths = (path for path in map(PurePosixPath, self._incomplete) if path.is_relative_to(source))
        return {"/".join(path.relative_to(source).parts) for path in paths}
