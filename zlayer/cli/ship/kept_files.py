"""Finds what the server keeps of a mounted path for a sender who lacks all of its files that git ignores."""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from zlayer.cli.ship.deployed import Deployed
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.model.origins import SentLayer, SentPath, short_hash

_STRAY = re.compile(r"(?:~|\.(?:log|sw[op]|bak|orig|tmp))$")  # editors and tools leave them in any checkout
# As bundlers write it: app.3f2a91c0.js, index-BxK2_a9z.css
_CONTENT_HASH = re.compile(
    r"(?:(?<=[.-])(?=[a-z_-]*[A-Z0-9])[\w-]{6,}|\b[0-9a-f]{8,})(?=\.(?:chunk\.|min\.)?(?:m?js|css)$)"
)


class KeptLayers(NamedTuple):
    """The lowest layers of the running image that have all kept files. The sender's own files are one more layer."""

    layers: Sequence[SentLayer]
    names: set[str]
    is_whole: bool  # the running image has no other files


class KeptFiles:
    """The mounted paths of the running revision. `incomplete`: see `ValueOrigins`."""

    def __init__(
        self, client: ApiClient, deployment: str, deployed: Deployed, incomplete: Collection[str] = ()
    ) -> None:
        self.incomplete = incomplete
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


def select_lacking(running: set[str], own: Collection[str], added: Collection[str]) -> set[str]:
    """Return those of the server's ignored files that stay. A sender who has a version of one replaces them all.

    `own`: the sender's ignored files. `added`: see `SentPath`; a version of one of these replaces only these.
    """
    versions = {_CONTENT_HASH.sub("", name) for name in own if not _STRAY.search(name)}
    shared = {name for name in running if _CONTENT_HASH.sub("", name) in versions}
    first = {name for name in running if short_hash(name) not in added}
    return set() if shared & first else first if shared else running


def is_own_update(last: SentPath | None, own: SentPath, ignored: Iterable[str]) -> bool:
    """Return whether the checkout that gave all running files has `ignored` ones in their place."""
    is_sender = last is not None and last.added is None and last.checkout == own.checkout
    return is_sender and not all(map(_STRAY.search, ignored))
