"""Converts error responses of registries to exceptions: which failures are temporary, and how users can fix the
others."""

import asyncio
import contextlib
import os

import aiohttp
import msgspec
from yarl import URL

from zlayer.base.http_bodies import read_start, read_whole
from zlayer.base.retry_after import retry_after_s
from zlayer.errors import (
    ImageError,
    ImageNotFoundError,
    ManifestInvalidError,
    PullDeniedError,
    RegistryUnavailableError,
)
from zlayer.node.images.registry.hosts import is_loopback

REDIRECTS = frozenset({301, 302, 303, 307, 308})
TEMPORARY = frozenset({408, 429, 500, 502, 503, 504})
NO_ACCESS = "; the image is private, or does not exist"  # registries do not reveal which
MAX_ERROR_BYTES = 16 * 1024
MAX_MESSAGE_CHARS = 200  # maximum length of a registry's message, in characters
MESSAGE_TIMEOUT_S = 2.0


class TemporaryFailure(Exception):  # noqa: N818  # carries the real error to the retry loop
    """A temporary failure. `after_s`: how long the registry asked to wait; None: it did not say."""

    def __init__(self, error: ImageError, after_s: float | None = None) -> None:
        super().__init__(str(error))
        self.error = error
        self.after_s = after_s


def check_status(response: aiohttp.ClientResponse, what: str, registry: str, now: float, message: str = "") -> None:
    """Return if the status is 2xx. Raises TemporaryFailure, PullDeniedError, ImageNotFoundError,
    RegistryUnavailableError.

    `message`: the registry's message, from `read_error_message`.
    """
    status = response.status
    if 200 <= status < 300:
        return
    answered = f"{response.url.host} answered {status}{f': {message}' if message else ''}"
    if status in (401, 403):
        raise access_denied(what, registry, answered)
    if status == 404:
        raise ImageNotFoundError(
            what,
            where=registry,
            why=f"the registry has no such {'blob' if '/blobs/' in response.url.path else 'image'} (404)",
            fix="check name and tag, or push the image",
        )
    error = RegistryUnavailableError(what, where=registry, why=answered)
    after_s = retry_after_s(response.headers.get("Retry-After", ""), now)
    if status == 429:
        error.fix = f"zlayer login {registry}, with an account that may pull more"
        if after_s is None and "pull rate limit" in message.lower():
            raise error  # Docker Hub's rate limit lasts for hours: do not retry
    if status in TEMPORARY:
        raise TemporaryFailure(error, after_s)
    raise error


async def read_error_message(response: aiohttp.ClientResponse) -> str:
    """Return the message of an error response in one line; empty: there is none."""
    if response.status < 400:
        return ""
    body = b""
    with contextlib.suppress(aiohttp.ClientError, TimeoutError):
        async with asyncio.timeout(MESSAGE_TIMEOUT_S):
            body = await read_start(response, MAX_ERROR_BYTES)
    return parse_error_message(body)


def parse_error_message(body: bytes) -> str:
    """Return the message in the body of an error response: JSON as in the distribution specification ("Error
    Codes"), or plain text."""
    try:
        document = msgspec.json.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError):
        text = "" if body.lstrip().startswith(b"<") else body.decode(errors="replace")
    else:
        errors = document.get("errors") if isinstance(document, dict) else None
        first = errors[0] if isinstance(errors, list) and errors else document
        text = first.get("message", "") if isinstance(first, dict) else ""
    return "".join(character if character.isprintable() else " " for character in " ".join(str(text).split()))[
        :MAX_MESSAGE_CHARS
    ]


def is_redirect_allowed(url: URL, target: URL) -> bool:
    """Whether a response from `url` may redirect to `target`: never from TLS to plain HTTP, and from plain HTTP on
    this machine, which needs no configuration, only to this machine."""
    is_plain_allowed = url.scheme == "http" and (is_loopback(target) or not is_loopback(url))
    return bool(target.host) and (target.scheme == "https" or (target.scheme == "http" and is_plain_allowed))


def resolve_redirect(what: str, url: URL, location: str) -> URL:
    """Return the target of a redirect. Raises RegistryUnavailableError if it is not allowed."""
    try:
        target = url.join(URL(location, encoded=True))  # keep the URL unchanged, because it may be signed
    except ValueError:
        target = URL()
    if not location or not is_redirect_allowed(url, target):
        raise RegistryUnavailableError(
            what,
            where=url.host or "",
            why=f"it redirects to {location[:200]!r}, which is not an https URL",
            fix="have it name https URLs (behind a proxy: by X-Forwarded-Proto)",
        )
    return target


def access_denied(what: str, registry: str, why: str) -> PullDeniedError:
    return PullDeniedError(
        what,
        where=registry,
        why=f"{why}{NO_ACCESS}",
        fix=f"zlayer login {registry}, or check the image's name",
    )


def unreachable_error(what: str, where: str, exc: BaseException) -> RegistryUnavailableError:
    why = "it did not answer in time" if isinstance(exc, TimeoutError | asyncio.TimeoutError) else str(exc)
    if isinstance(exc, aiohttp.ClientConnectorError):  # its own text contains the representation of a Python object
        number = exc.os_error.errno or 0  # negative for getaddrinfo(3)
        why = os.strerror(number) if number > 0 else exc.os_error.strerror or why
    return RegistryUnavailableError(
        what, where=where, why=why or type(exc).__name__, fix="check that the registry is reachable"
    )


async def read_body(response: aiohttp.ClientResponse, max_bytes: int, what: str) -> bytes:
    """Return the whole body. Raises ManifestInvalidError if it is larger than `max_bytes`."""
    try:
        return await read_whole(response, max_bytes)
    except ValueError as exc:
        raise ManifestInvalidError(f"{what} is too large", why=f"it has more than {max_bytes} bytes") from exc
