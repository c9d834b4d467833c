"""Adds a server's knowledge to what its node knows about the use of images."""

import contextlib
from collections.abc import Callable, Mapping, Sequence

import msgspec

from zlayer.control import Admission
from zlayer.errors import StoreUnavailableError
from zlayer.node.images import ImageUse


def complete_image_use(
    admission: Admission, find_replicas: Callable[[], Mapping[str, Sequence[str]]], use: ImageUse
) -> ImageUse:
    """Return `use` with the revisions and replicas of the store; unchanged while the store cannot be read.

    The store is preferred to the orders, which follow a deploy with a delay, and need a write after each start.
    """
    with contextlib.suppress(StoreUnavailableError):
        referenced = admission.images()
        use = msgspec.structs.replace(use, needed=referenced.next)
        use = msgspec.structs.replace(use, elsewhere=find_replicas(), restorable=referenced.kept)
    return use
