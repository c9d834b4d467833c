"""Decides which images are checked for updates, and which tags count as newer. Pure."""

import re
from collections.abc import Collection, Iterable, Iterator

from zlayer.model.deployment import Deployment, ImageSpec
from zlayer.model.image import RevisionImage
from zlayer.model.storage.roles import treatment_of
from zlayer.spec import parse_reference
from zlayer.spec.reference import BUILT_REGISTRY

# A version with at least two numbers. A tag with one number, such as 17, follows its updates by moving.
_VERSION = re.compile(r"(v?)(\d{1,9}(?:\.\d{1,9})+)([-_][\w.-]*)?", re.ASCII)


def list_pulled(specs: Iterable[Deployment], uploads: Collection[RevisionImage]) -> Iterator[tuple[str, ImageSpec]]:
    """Yield DEPLOYMENT/SERVICE and the image of each service that runs a tag of a registry. Previews are left out."""
    for spec in (one for one in specs if treatment_of(one).has_image_checks):
        for name, service in spec.services.items():
            image, reference = service.image, parse_reference(service.image.name)
            is_tag = reference.kind == "registry" and reference.digest is None and reference.registry != BUILT_REGISTRY
            is_pulled = image.pull_policy != "never" and RevisionImage(image.name, image.digest) not in uploads
            if is_tag and is_pulled and image.digest:
                yield f"{spec.name}/{name}", image


def is_version(tag: str) -> bool:
    """Return whether a tag names a version, such as `2.15.1` or `v1.4-alpine`."""
    return _VERSION.fullmatch(tag) is not None


def find_newer_tags(tag: str, tags: Iterable[str]) -> tuple[str, ...]:
    """Return the newest tag of the same form with the same first number, and the newest of all, if they are newer."""
    own = _parse(tag)
    if own is None:
        return ()
    form, version = own
    newer = sorted(
        (other[1], name)
        for name in tags
        if (other := _parse(name)) is not None and other[0] == form and other[1] > version
        if len(str(other[1][0])) <= len(str(version[0])) + 1  # excludes date tags, such as 2024.1.1
    )
    same_major = [entry for entry in newer if entry[0][0] == version[0]]
    return tuple(dict.fromkeys(name for _, name in (*same_major[-1:], *newer[-1:])))


def _parse(tag: str) -> tuple[tuple[str, int, str], tuple[int, ...]] | None:
    """Return the form of a version (prefix, count of numbers, suffix) and its numbers."""
    if (match := _VERSION.fullmatch(tag)) is None:
        return None
    numbers = tuple(map(int, match[2].split(".")))
    return (match[1], len(numbers), match[3] or ""), numbers
