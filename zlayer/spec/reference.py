"""Parses image references: OCI's grammar with Docker's default registry, and two kinds of local layouts.

[REGISTRY/]REPOSITORY[:TAG][@DIGEST]     OCI distribution specification. The first part is a registry if it contains a
                                         dot, a colon or upper case, or is `localhost`
oci:DIR[:TAG]                            an OCI image layout in a directory
oci-archive:FILE                         the same as a tar file
"""

import re
from typing import Literal, TypeAlias

import msgspec

from zlayer.errors import ReferenceInvalidError

ReferenceKind: TypeAlias = Literal["registry", "oci", "oci-archive"]

DEFAULT_REGISTRY = "docker.io"
DEFAULT_TAG = "latest"
BUILT_REGISTRY = "zlayer.local"  # of images that `zlayer ship` built: zlayer.local/DEPLOYMENT/SERVICE:DIGEST12

_MAX_NAME_CHARS = 255  # registry and repository together; the limit of registries
_COMPONENT = re.compile(r"[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*")
_TAG = re.compile(r"\w[\w.-]{0,127}", re.ASCII)
_DIGEST = re.compile(r"[a-z0-9]+(?:[+._-][a-z0-9]+)*:[a-zA-Z0-9=_-]+")
_DIGEST_HEX_CHARS = {"sha256": 64, "sha384": 96, "sha512": 128}
_DOMAIN = re.compile(
    r"(?:(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])(?:\.(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9]))*"
    r"|\[[0-9a-fA-F:]+\])(?::[0-9]{1,5})?"
)
_FIX = "write registry/repository:tag, e.g. docker.io/library/nginx:1.27"


class Reference(msgspec.Struct, frozen=True, kw_only=True):
    """A parsed image reference. `registry` and `repository` are empty for local layouts, `path` for registries."""

    kind: ReferenceKind = "registry"
    registry: str = ""  # host[:port]
    repository: str = ""
    tag: str | None = None  # None: `latest`, unless there is a digest
    digest: str | None = None  # algorithm:hex
    path: str = ""

    @property
    def is_local(self) -> bool:
        """Return whether the image is a layout on the node's disk."""
        return self.kind != "registry"

    @property
    def wanted(self) -> str:
        """Return what to request from the registry: the digest, else the tag, else `latest`."""
        return self.digest or self.tag or DEFAULT_TAG

    @property
    def deployment(self) -> str:
        """Return the deployment that the image belongs to, by its name `zlayer.local/DEPLOYMENT/…`; empty: none."""
        first, slash, _ = self.repository.partition("/")
        return first if slash and self.registry == BUILT_REGISTRY else ""

    def __str__(self) -> str:
        if self.kind == "oci-archive":
            return f"oci-archive:{self.path}"
        text = f"oci:{self.path}" if self.kind == "oci" else f"{self.registry}/{self.repository}"
        if self.tag:
            text += f":{self.tag}"
        if self.digest:
            text += f"@{self.digest}"
        return text


def built_image_name(deployment: str, service: str, digest: str = "") -> str:
    """Return the name of the image that `zlayer ship` built for a service, with its digest as the tag."""
    name = f"{BUILT_REGISTRY}/{deployment.lower()}/{service}"
    return tag_with_digest(name, digest) if digest else name


def tag_with_digest(name: str, digest: str) -> str:
    """Return the name with the start of the digest as its tag."""
    return f"{name}:{digest.partition(':')[2][:12]}"


def parse_reference(text: str) -> Reference:
    """Return the parsed reference, with the default registry added: `nginx` is docker.io/library/nginx.

    `oci:` and `oci-archive:` always mean a local layout. Raises ReferenceInvalidError.
    """
    if not text.strip():
        raise ReferenceInvalidError("an image reference is empty", fix=_FIX)
    if text != text.strip() or any(char.isspace() or not char.isprintable() for char in text):
        raise _invalid(text, "it contains spaces or control characters", "remove them")
    if "://" in text:
        raise _invalid(
            text, "it is a URL", f"remove {text.split('://')[0]}://, as in {text.split('://', 1)[1] or 'host/name:tag'}"
        )
    if text.startswith("oci:"):
        return _layout(text)
    if text.startswith("oci-archive:"):
        path = text.removeprefix("oci-archive:")
        if not path:
            raise _invalid(text, "the file is missing", "write oci-archive:FILE")
        return Reference(kind="oci-archive", path=path)
    return _registry(text)


def _layout(text: str) -> Reference:
    path = text.removeprefix("oci:")
    tag = None
    head, colon, tail = path.rpartition(":")
    if colon and "/" not in tail:
        path, tag = head, tail
        if not _TAG.fullmatch(tag):
            raise _invalid(
                text, f"{tag!r} is not a tag", "write oci:DIR:TAG with 1 to 128 of [A-Za-z0-9_.-] as the tag"
            )
    if not path:
        raise _invalid(text, "the directory is missing", "write oci:DIR or oci:DIR:TAG")
    return Reference(kind="oci", path=path, tag=tag)


def _registry(text: str) -> Reference:
    rest, at, digest = text.partition("@")
    if at:
        _check_digest(text, digest)
    first, slash, _ = rest.partition("/")
    has_registry = bool(slash) and ("." in first or ":" in first or first == "localhost" or first != first.lower())
    registry, name = (first, rest[len(first) + 1 :]) if has_registry else (DEFAULT_REGISTRY, rest)
    name, colon, tag = name.partition(":")
    if colon and not _TAG.fullmatch(tag):
        why = f"{tag!r} is not a tag" if tag else "the tag after the colon is empty"
        raise _invalid(text, why, "a tag is 1 to 128 of [A-Za-z0-9_.-] and starts with a letter, a digit or _")
    if not _DOMAIN.fullmatch(registry):
        raise _invalid(text, f"{registry!r} is not a registry's host[:port]", _FIX)
    if (port := registry.rpartition(":")[2]).isdigit() and ":" in registry and not 1 <= int(port) <= 65535:
        raise _invalid(text, f"port {port} is not between 1 and 65535", "correct the registry's port")
    for part in name.split("/"):
        if not _COMPONENT.fullmatch(part):
            raise _invalid(text, *_explain_invalid_part(part, name))
    if registry in ("docker.io", "index.docker.io"):
        registry = DEFAULT_REGISTRY
        if "/" not in name:
            name = f"library/{name}"
    if len(registry) + 1 + len(name) > _MAX_NAME_CHARS:
        raise _invalid(
            text, f"registry and repository are longer than {_MAX_NAME_CHARS} characters", "shorten the name"
        )
    return Reference(registry=registry, repository=name, tag=tag or None, digest=digest or None)


def _check_digest(text: str, digest: str) -> None:
    algorithm, _, value = digest.partition(":")
    hex_chars = _DIGEST_HEX_CHARS.get(algorithm)
    if not _DIGEST.fullmatch(digest):
        raise _invalid(text, f"{digest!r} is not a digest", "write @sha256: and 64 hex digits")
    if hex_chars is None:
        raise _invalid(text, f"unknown digest algorithm {algorithm!r}", "use sha256 or sha512")
    if not re.fullmatch(rf"[0-9a-f]{{{hex_chars}}}", value):
        raise _invalid(text, f"a {algorithm} digest has {hex_chars} lower-case hex digits", "copy the whole digest")


def _explain_invalid_part(part: str, name: str) -> tuple[str, str]:
    """Return why a part of a repository's name is invalid, and how to fix it."""
    if not part:
        return f"{name!r} has an empty part", "remove the extra slash, or add the repository's name"
    if part != part.lower():
        return f"{part!r} contains upper case", f"repository names are lower case: {part.lower()}"
    return f"{part!r} is not a valid part of a repository name", "use a-z and 0-9, separated by one of . _ __ -"


def _invalid(text: str, why: str, fix: str) -> ReferenceInvalidError:
    return ReferenceInvalidError(f"{text!r} is not an image reference", why=why, fix=fix)
