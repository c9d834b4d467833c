"""Turns what a user names, a URL or a context, into a transport."""

import os
import re
from functools import partial
from pathlib import Path

from zlayer.client.contexts import LOCAL, Contexts, store_authority, store_last_host
from zlayer.client.transport import TlsTransport, Transport, UnixTransport, parse_api_url
from zlayer.errors import ConfigError


def transport_to_url(url: str) -> Transport:
    """Return the transport to `ssh://…`, `unix://…` or `[https://]ADDRESS[:PORT]`; TLS uses ZLAYER_CA and ZLAYER_TOKEN.

    Commas separate several servers. Raises ConfigError.
    """
    urls = split_urls(url)
    if url.partition("://")[0] in ("ssh", "unix"):
        return transport_to(urls, "", "")
    hosts = [parse_api_url(one) for one in urls]
    return TlsTransport(hosts, read_authority(os.environ.get("ZLAYER_CA", "")), os.environ.get("ZLAYER_TOKEN", ""))


def split_urls(text: str) -> tuple[str, ...]:
    """Return the URLs of a cluster's servers, which commas or spaces separate. Raises ConfigError."""
    urls = tuple(dict.fromkeys(re.split(r"(?<=[^,\s])[,\s]+(?=(?:ssh|https)://)", text)))
    if len({url.rpartition("://")[0] or "https" for url in urls}) > 1:
        raise ConfigError(f"{text!r} mixes kinds of addresses", fix="write ssh:// for all servers, or https:// for all")
    return urls


def transport_for_ci() -> Transport | None:
    """Return the transport to the cluster that ZLAYER_SERVER names, whose CA it fetches; None without the variable.

    Raises ConfigError, UnreachableError, UntrustedError.
    """
    server = os.environ.get("ZLAYER_SERVER", "").strip()
    if not server:
        return None
    from zlayer.client.ci_login import connect_to_server  # slow to import, and only jobs of a CI need it

    return connect_to_server(server)


def transport_to_context(contexts: Contexts, name: str = "") -> Transport | None:
    """Return the transport to a context, by default the one in use; None for this machine's own node.

    ZLAYER_TOKEN takes precedence over the context's token. Raises ConfigError, NotFoundError.
    """
    name = name or contexts.current
    if name == LOCAL:
        return None
    context, token = contexts.get(name), os.environ.get("ZLAYER_TOKEN", "")
    if context.is_signed_in and not token:
        from zlayer.client.signed_in import SignedInTransport  # imports records, which few commands need

        transport: Transport = SignedInTransport(name, context)
    elif len(context.hosts) > 1 and context.hosts[0].startswith("ssh://"):
        from zlayer.client.ssh_transport import SshServers  # slow to import

        urls = sorted(context.hosts, key=lambda url: url != context.last_host)
        transport = SshServers(urls, partial(store_last_host, name))
    else:
        transport = transport_to(context.hosts, context.ca, token or context.token)
    if isinstance(transport, TlsTransport):
        transport.on_new_authority = partial(store_authority, name, context.ca)
    return transport


def transport_to(hosts: tuple[str, ...], authority_pem: str, token: str) -> Transport:
    """Return the transport for the fields of a context. Raises ConfigError."""
    scheme, _, rest = hosts[0].partition("://") if hosts else ("", "", "")
    if scheme == "ssh":
        from zlayer.client.ssh_transport import SshServers, SshTransport  # imports subprocess, tempfile: slow

        return SshTransport(hosts[0]) if len(hosts) == 1 else SshServers(hosts)
    if scheme == "unix":
        return UnixTransport(rest)
    return TlsTransport([parse_api_url(url) for url in hosts], authority_pem, token)


def read_authority(text: str) -> str:
    """Return a CA's certificate, given as PEM or as a file's path. Raises ConfigError."""
    if "-----BEGIN" in text:
        return text
    if not text:
        raise ConfigError(
            "the CA that signs the node's certificate is not known",
            where="ZLAYER_CA",
            fix="set it to what `zlayer certificate ca` prints there, or to its file; or use zlayer ctx add",
        )
    try:
        return Path(text).read_text()
    except (OSError, ValueError) as exc:
        raise ConfigError(
            "the cluster's CA cannot be read", where=text, why=getattr(exc, "strerror", None) or str(exc)
        ) from exc
