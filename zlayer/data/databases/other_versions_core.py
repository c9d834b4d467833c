"""Decides whether the data of MySQL, MariaDB, MongoDB or Redis fits an image. Pure.

These servers convert their files themselves, and no earlier series reads them afterwards. A series is the first two
numbers of a version, such as 8.4.
"""

import re

import msgspec

from zlayer.data.databases.logins_core import refuse_engine
from zlayer.data.databases.major_upgrades_core import Server, VersionChange, compare_versions
from zlayer.model.databases import ENGINES
from zlayer.model.deployment import Service
from zlayer.model.image import ImageConfig
from zlayer.model.storage.major_upgrades import DataFolder
from zlayer.model.storage.written_data import Database

_IMAGES = {name: version for traits in ENGINES.values() for name, version in traits.versions.items()}
_OWN_FORMAT = 9  # the first version of Valkey whose files Redis cannot read
_SERIES = re.compile(r"(?:\d:)?(\d{1,2}(?:\.\d{1,2})?)(?!\d)")  # Debian's versions may start with an epoch


class Series(msgspec.Struct, frozen=True):
    """A product with a series, or only its first number if a tag names no more."""

    product: str
    number: str


def find_series(product: str, version: str) -> Series | None:
    """Return the series of a version; None: it is not known."""
    found = _SERIES.match(version)
    return Series(product, found[1]) if found is not None and product else None


def find_image_series(service: Service, image: ImageConfig) -> Series | None:
    """Return the series that an image declares, else the one in the tag of an official image's name."""
    for product, variable in _IMAGES.values():
        if (series := find_series(product, image.env.get(variable, ""))) is not None:
            return series
    name, _, tag = service.image.name.partition("@")[0].rpartition("/")[2].partition(":")
    return find_series(_IMAGES[name][0], tag) if name in _IMAGES else None


def has_moved_tag(before: Service, after: Service) -> bool:
    """Return whether the same name stands for another image now."""
    old, new = before.image, after.image
    return old.name == new.name and bool(old.digest) and new.digest not in ("", old.digest)


def find_series_change(
    deployment: str, before: Database | None, after: Database, data: Series, image: Series
) -> VersionChange | None:
    """Return the change if the image has another series than the data. `before`: the service as it is deployed, if
    that runs on the data. Raises ConflictError for another product."""
    if "Valkey" in (data.product, image.product) and after.engine == "redis":
        # Valkey shared the format of Redis until 9, and changes it only with the first number of its version
        majors = {int(one.number.partition(".")[0]) for one in (data, image)}
        if data.product != image.product or len(majors) == 1 or max(majors) < _OWN_FORMAT:
            return None
    is_ancestor = (data.product, image.product) == ("MySQL", "MariaDB") and compare_versions(data.number, "8") < 0
    if data.product != image.product and not is_ancestor:
        raise refuse_engine(deployment, after, data.product, image.product)
    if compare_versions(data.number, image.number) == 0:
        return None
    return VersionChange(
        deployment=deployment,
        product=image.product,
        data=DataFolder((deployment.lower(), after.volume), (), data.number),
        before=_server(before, data) if before is not None else None,
        after=_server(after, image),
    )


def _server(database: Database, series: Series) -> Server:
    folder = next(volume.target for volume in database.service.volumes if volume.name == database.volume)
    return Server(spec=database.service, major=series.number, folder=folder, args=None)
