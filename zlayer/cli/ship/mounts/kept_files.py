"""Finds what the server keeps of a mounted path for a sender who lacks some of its files that git ignores."""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.mounts.build_output import CONTENT_HASH, find_built
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.model.deployment import Deployment
from zlayer.model.origins import SentLayer, SentPath, short_hash

_STRAY = re.compile(r"(?:~|\.(?:log|sw[op]|bak|orig|tmp))$")  # editors and tools leave them in any checkout
_JOURNAL = re.compile(r"-(?:wal|shm|journal)$")


class KeptLayers(NamedTuple):
    """The layers of the running image that have kept files. The sender's own files are one more layer."""

    layers: Sequence[SentLayer]
    names: set[str]
    is_whole: bool  # the running image has no other files


class KeptFiles:
    """The mounted paths of the running revision. `incomplete`: see `ValueOrigins`."""

    def __init__(
        self, client: ApiClient, spec: Deployment, deployed: Deployed, incomplete: Collection[str] = ()
    ) -> None:
        self.incomplete = incomplete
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

    def find_layers(self, source: str, select: Callable[[Iterable[str]], set[str]]) -> KeptLayers | None:
        """Return the layers with the files that `select` keeps; None: it keeps none. Raises ApiError."""
        files, layers = self.list_files(source), self._layers[source]
        if not (names := select(files)):
            return None
        return KeptLayers([layer for layer in layers if not names.isdisjoint(layer.files)], names, names == files)


def select_read_only(source: str, running: set[str], own: set[str], added: Collection[str]) -> set[str]:
    """Like `select_lacking`, for a path without a volume, whose image is the only copy. Only the files of one build
    replace each other. A journal goes with its database."""
    built, builds = find_built(source, running | own), dict[str, set[str]]()
    for name, folder in built.items():
        builds.setdefault(folder, set()).add(name)
    others = {name for name in running - built.keys() if _JOURNAL.sub("", name) not in own}
    return others.union(*(select_lacking(names & running, names & own, added) for names in builds.values()))


def select_lacking(running: set[str], own: Collection[str], added: Collection[str]) -> set[str]:
    """Return those of the server's ignored files that stay. A sender who has a version of one replaces them all.

    `own`: the sender's ignored files. `added`: see `SentPath`; a version of one of these replaces only these.
    """
    versions = {CONTENT_HASH.sub("", name) for name in own if not _STRAY.search(name)}
    shared = {name for name in running if CONTENT_HASH.sub("", name) in versions}
    first = {name for name in running if short_hash(name) not in added}
    return set() if shared & first else first if shared else running


def is_own_update(last: SentPath | None, own: SentPath, ignored: Iterable[str]) -> bool:
    """Return whether the checkout that gave all running files has `ignored` ones in their place."""
    return is_only_sender(last, own.checkout) and not all(map(_STRAY.search, ignored))


def is_only_sender(last: SentPath | None, checkout: str) -> bool:
    """Return whether the checkout gave all running files."""
    return last is not None and last.added is None and last.checkout == checkout
