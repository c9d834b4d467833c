"""Sends a message to one address: by Apprise in a child process, or as JSON to a URL. Never repeats any part of the
address in an error, except the name of the host."""

import os
import re
import ssl
import sys
from urllib.parse import unquote, urlsplit

import aiohttp
import msgspec

from zlayer import __version__
from zlayer.base import process
from zlayer.base.ca_bundles import shared_tls_context
from zlayer.base.redact import HIDDEN
from zlayer.errors import InvalidError, ZlayerError
from zlayer.model.notices import Channel
from zlayer.observability.notifications.child_request import ChildRequest
from zlayer.observability.notifications.message import Message

CHILD = "zlayer.observability.notifications.apprise_child"
CHILD_TIMEOUT_S = 40.0  # loading Apprise takes seconds on a busy machine
REQUEST_TIMEOUT_S = 15.0
_PASSED = (
    *("PATH", "LANG", "LC_ALL", "SSL_CERT_FILE", "SSL_CERT_DIR"),
    *("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY", "http_proxy", "https_proxy", "no_proxy"),
)
_HOST = re.compile(r"(?:[a-z0-9_-]+\.)+[a-z0-9-]+|localhost")  # tokens of services contain capitals or no dot
# Apprise would read a part of such a login as the host. An @ in the path or query belongs to a recipient.
_UNENCODED_LOGIN = re.compile(
    r"""mailtos?://(?: [^/?]*@[^/?]*@                         # a second @
                     | [^/?@\[]*:(?![0-9]+[/?])[^@]*[/?][^@]*@  # after the colon, no port but a password with / or ?
                     | [^?]*\#[^?]*@ )""",
    re.IGNORECASE | re.VERBOSE,
)
_MAX_WHY = 300


async def identify_service(address: str, *, is_heartbeat: bool) -> tuple[Channel, str]:
    """Return how to send messages to an address, and what receives them. Raises InvalidError."""
    scheme, host = _scheme_and_host(address)
    is_web = scheme in ("http", "https")
    if is_heartbeat and not (is_web and host):
        raise InvalidError("this is no URL for a heartbeat", why="it must begin with https:// or http://")
    if is_heartbeat:
        return "heartbeat", host
    if _UNENCODED_LOGIN.match(address):
        raise InvalidError(
            "the user or password in this address has a character that ends it",
            fix="write @ as %40, / as %2F, # as %23, ? as %3F and % as %25",
        )
    reason = "it does not begin with a scheme, such as ntfys://"
    if scheme and "://" in address:
        done = await _run_child(ChildRequest(address=address))
        if done.code == 0:
            return "apprise", done.stdout.decode(errors="replace")
        if is_web and host:
            return "json", host
        reason = _reason(done.stderr, address) or f"{scheme}:// is unknown, or a part of the address is missing"
    raise InvalidError(
        "this is no address for messages",
        why=reason,
        fix="write e.g. ntfys://ntfy.example.com/TOPIC, slack://…, mailtos://… or https://…; see docs/notify.md",
    )


async def deliver(channel: Channel, address: str, message: Message | None) -> str:
    """Send a message, or a heartbeat, which has none. Return why that failed, or an empty string."""
    try:
        if channel != "apprise" or message is None:
            return await _request(address, None if channel == "heartbeat" else message)
        request = ChildRequest(address=address, title=message.title, body=message.text, kind=message.kind)
        done = await _run_child(request)
    except ZlayerError as exc:
        return hide_address(str(exc), address)
    return "" if done.code == 0 else _reason(done.stderr, address) or "the service refused the message"


async def _run_child(request: ChildRequest) -> process.Finished:
    env = {name: os.environ[name] for name in _PASSED if name in os.environ}
    authorities = ssl.get_default_verify_paths()
    if trusted := authorities.cafile or authorities.capath:
        env["REQUESTS_CA_BUNDLE"] = trusted  # else the library trusts the CAs that it contains, not the machine's
    argv = [sys.executable, "-I", "-m", CHILD]
    return await process.run(
        argv, timeout_s=CHILD_TIMEOUT_S, env=env, check=False, stdin=msgspec.json.encode(request), is_vital=True
    )


async def _request(url: str, message: Message | None) -> str:
    """POST the message as JSON, or GET the URL of a heartbeat. Return why that failed."""
    headers = {"User-Agent": f"zlayer/{__version__}"}
    timeout = aiohttp.ClientTimeout(total=REQUEST_TIMEOUT_S)
    host = _scheme_and_host(url)[1]
    try:
        async with aiohttp.ClientSession(timeout=timeout, headers=headers, trust_env=True) as session:
            if message is None:
                request = session.get(url, ssl=shared_tls_context())
            else:
                body, kind = msgspec.json.encode(message), {"Content-Type": "application/json"}
                request = session.post(url, data=body, headers=kind, ssl=shared_tls_context(), allow_redirects=False)
            async with request as response:
                return "" if 200 <= response.status < 300 else f"{host} answered {response.status}"
    except TimeoutError:
        return f"{host} did not answer within {REQUEST_TIMEOUT_S:.0f} s"
    except aiohttp.ClientConnectorCertificateError as exc:
        return f"the certificate of {host} is refused: {exc.certificate_error}"
    except aiohttp.ClientConnectorSSLError as exc:
        return f"{host} does not accept TLS connections: {exc.os_error.strerror}"
    except aiohttp.ClientConnectorError as exc:
        code = exc.os_error.errno or 0  # negative for a name that cannot be resolved
        return f"cannot connect to {host}: {os.strerror(code) if code > 0 else exc.os_error.strerror}"
    except (aiohttp.ClientError, OSError, ValueError) as exc:
        return f"{host}: {hide_address(str(exc) or type(exc).__name__, url)}"


def hide_address(text: str, address: str) -> str:
    """Return an error message without the parts of the address, except the scheme and names of hosts."""
    scheme, _, rest = address.partition("://")
    parts = {part for part in re.split(r"[/:@?&=,;#\s]+", rest) if len(part) > 2 and not _HOST.fullmatch(part)}
    parts |= {unquote(part) for part in parts}
    for part in sorted(parts - {scheme}, key=len, reverse=True):
        text = text.replace(part, HIDDEN)
    return text[:_MAX_WHY]


def _reason(stderr: bytes, address: str) -> str:
    """Return the last line that the child process printed, except those that only repeat the address."""
    lines = stderr.decode(errors="replace").strip().splitlines()
    reasons = [line for line in lines if not line.startswith(("Could not load", "Unparseable", "Unsupported"))]
    return hide_address(reasons[-1], address) if reasons else ""


def _scheme_and_host(address: str) -> tuple[str, str]:
    try:
        parts = urlsplit(address)
        return parts.scheme, parts.hostname or ""
    except ValueError:
        return "", ""
