"""Images that a builder node builds: what the client sends, and what the API answers."""

import msgspec

LABEL = "builder"  # a node builds images only if it has this label
FOR_PREVIEWS = "previews"  # with this value, the label also admits callers who may deploy only previews
ORDER_FILE = "order.json"  # names in the archive that the client sends
CONTEXT_FOLDER = "context"
SECRETS_FOLDER = "secrets"
IGNORE_FILES = (".containerignore", ".dockerignore")  # in the context; see `ignore_files`
STARVED = "zlayer: the build gets "  # starts the line of output with which a node reports a lack of CPU time


def ignore_files(dockerfile: str) -> tuple[str, ...]:
    """Return the files that may list what a build ignores; the first one that exists counts. `dockerfile` and the
    results are relative to the context."""
    return (f"{dockerfile}.dockerignore", f"{dockerfile}.containerignore", *IGNORE_FILES)


class BuildRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The file ORDER_FILE of an archive. The Dockerfile's path is relative to the context."""

    platform: str
    file: str
    target: str = ""
    args: dict[str, str] = {}
    secrets: tuple[str, ...] = ()  # IDs, which are file names in SECRETS_FOLDER


class BuiltBlob(msgspec.Struct, frozen=True, kw_only=True):
    """A blob of a built image."""

    digest: str
    size_bytes: int


class BuiltImage(msgspec.Struct, frozen=True, kw_only=True):
    """A built image that has no name yet. `blobs`: first the configuration, then layers, last the manifest."""

    manifest: bytes
    config: bytes
    blobs: tuple[BuiltBlob, ...]


class BuildLine(msgspec.Struct, frozen=True, kw_only=True):
    """One line in the response of a build. The last line contains the image or an error."""

    output: str = ""
    image: BuiltImage | None = None
    error: dict[str, str] | None = None  # code, what, where, why, fix


class BuilderView(msgspec.Struct, frozen=True, kw_only=True):
    """A node that builds images."""

    node: str


def may_build(labels: dict[str, str], *, is_deployer: bool = True) -> bool:
    """Return whether a node with these labels builds a caller's images. Pure. `is_deployer`: False for a caller who may
    deploy only previews. A build has the node's network, so it reaches production."""
    value = labels.get(LABEL, "no").lower()
    return value not in ("no", "false", "0") if is_deployer else value == FOR_PREVIEWS
