"""Images of a node: pulled from registries, stored, checked, and shared with other nodes.

Other packages call `images.Images`. `pull` and `push` run one transfer each. `registry` is the client for registries,
`storage` has what is on the disk, `signatures` checks the image policy, `peers` exchanges images with other nodes, and
`maintenance` removes unused images and repairs damaged ones.
"""

from zlayer.model.image import ImageConfig, PullProgress, StoredImage
from zlayer.node.images.images import Images
from zlayer.node.images.layer_uploads import Sender
from zlayer.node.images.maintenance.garbage_collection import Collected
from zlayer.node.images.maintenance.retention_core import ImageUse
from zlayer.node.images.pull_secrets import PullSecrets, check_secret, open_credential
from zlayer.node.images.registry.credentials import NO_LOGIN, Credential
from zlayer.node.images.registry.hosts import is_loopback
from zlayer.node.images.source_selection import ImageLookup
from zlayer.node.images.storage.references import ReferenceRecord
from zlayer.node.images.storage.tree import Entry as ImageEntry
from zlayer.node.images.storage.tree import look_up, read_text

__all__ = [
    "NO_LOGIN",
    "Collected",
    "Credential",
    "ImageConfig",
    "ImageEntry",
    "ImageLookup",
    "ImageUse",
    "Images",
    "PullProgress",
    "PullSecrets",
    "ReferenceRecord",
    "Sender",
    "StoredImage",
    "check_secret",
    "is_loopback",
    "look_up",
    "open_credential",
    "read_text",
]
