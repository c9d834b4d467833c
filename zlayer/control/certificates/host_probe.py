"""Resolves a host and requests a challenge from its addresses, as a certificate authority would."""

import asyncio
import contextlib
import errno
import importlib
import ipaddress
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Protocol

import aiohttp

from zlayer import __version__
from zlayer.config import CertificateLimits
from zlayer.control.certificates.host_checks_core import Answer
from zlayer.model.edge.address_hosts import address_of, url_host
from zlayer.model.security.certificate_records import ChallengeRecord

HTTP_PORT, HTTPS_PORT = 80, 443  # where authorities connect (RFC 8555 §8.3)
MAX_ADDRESSES = 8  # of each IP version; whoever controls a host's DNS chooses their number
_NO_ROUTE = (errno.ENETUNREACH, errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class HostProbe(Protocol):
    """Finds out where a host leads."""

    async def probe(self, challenge: ChallengeRecord) -> Mapping[str, Answer] | None:
        """Return for each address of the challenge's host who answers there. None: DNS gives no answer."""


class NetworkProbe:
    """Asks the zone's own name servers, and those of /etc/resolv.conf if these do not answer. Ignores proxies, which
    the authority does not use."""

    def __init__(self, http_port: int, limits: CertificateLimits, *, has_own_authority: bool = False) -> None:
        """`has_own_authority`: the authority may know internal names, which only the machine's resolver has."""
        self._has_own_authority = has_own_authority
        self._ports = sorted({HTTP_PORT, http_port})  # a router may forward port 80 to the nodes' port
        self._timeout_s = limits.check_timeout_s

    async def probe(self, challenge: ChallengeRecord) -> Mapping[str, Answer] | None:
        """See `HostProbe`."""
        address = address_of(challenge.host)
        addresses = [str(address)] if address is not None else await self._resolve(challenge.host)
        if addresses is None:
            return None
        headers = {"Host": url_host(challenge.host), "User-Agent": f"zlayer/{__version__}"}
        async with aiohttp.ClientSession(
            headers=headers, auto_decompress=False, skip_auto_headers=("Accept-Encoding",)
        ) as session:
            answers = await asyncio.gather(*(self._ask_address(session, one, challenge) for one in addresses))
        return dict(zip(addresses, answers, strict=True))

    async def _resolve(self, host: str) -> Sequence[str] | None:
        # Imported here: it takes megabytes and tenths of a second, and most servers never have a failed order.
        await asyncio.to_thread(importlib.import_module, "zlayer.control.certificates.zone_lookup")
        import dns.asyncresolver
        import dns.exception
        import dns.resolver

        from zlayer.control.certificates.zone_lookup import ZoneLookup

        server_timeout_s = self._timeout_s / 3

        async def ask_zone(kind: str) -> list[str] | None:
            try:
                async with asyncio.timeout(self._timeout_s):
                    return await ZoneLookup(is_remote_address, server_timeout_s).read_records(host, kind)
            except (dns.exception.DNSException, OSError, ValueError):  # TimeoutError is an OSError
                return None

        async def ask_resolver(kind: str) -> list[str] | None:
            try:
                resolver = dns.asyncresolver.Resolver()
                resolver.timeout = server_timeout_s
                records = await resolver.resolve(f"{host}.", kind, lifetime=self._timeout_s)
            except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
                return []
            except (dns.exception.DNSException, OSError, ValueError):
                return None
            return [record.to_text() for record in records]

        addresses = await _read_both_versions(ask_zone)
        if addresses is None:
            return await _read_both_versions(ask_resolver)
        if not addresses and self._has_own_authority:
            return list(filter(is_remote_address, await _read_both_versions(ask_resolver) or ()))
        return addresses

    async def _ask_address(self, session: aiohttp.ClientSession, address: str, challenge: ChallengeRecord) -> Answer:
        if not is_remote_address(address):
            return "other"
        answers = await asyncio.gather(*(self._ask_port(session, address, port, challenge) for port in self._ports))
        return "cluster" if "cluster" in answers else answers[0]

    async def _ask_port(
        self, session: aiohttp.ClientSession, address: str, port: int, challenge: ChallengeRecord
    ) -> Answer:
        path = f"/.well-known/acme-challenge/{challenge.token}?{secrets.token_hex(4)}"  # the query bypasses caches
        expected = challenge.key_authorization.encode()
        try:
            async with asyncio.timeout(self._timeout_s):
                status, body = await _get(session, f"http://{url_host(address)}:{port}{path}", len(expected))
                if HTTPStatus.MULTIPLE_CHOICES <= status < HTTPStatus.BAD_REQUEST:
                    # A CDN redirects to HTTPS. `Location` is ignored, so that a stranger cannot choose the target.
                    url = f"https://{url_host(address)}:{HTTPS_PORT}{path}"
                    status, body = await _get(session, url, len(expected), server_name=challenge.host)
        except OSError as exc:  # also TimeoutError, and aiohttp's errors of connections
            return "no-route" if exc.errno in _NO_ROUTE else "other"
        except (aiohttp.ClientError, ValueError):
            return "other"
        return "cluster" if status == HTTPStatus.OK and body == expected else "other"


def is_remote_address(text: str) -> bool:
    """Whether an authority could connect to the address. A DNS record must not direct requests to the server's loopback
    interface, or to the metadata service of its provider."""
    address = ipaddress.ip_address(text)
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return False
    return not (address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified)


async def _read_both_versions(ask: Callable[[str], Awaitable[list[str] | None]]) -> list[str] | None:
    """Return the addresses of the A and AAAA records; None: no answer. `ask` returns the records of one kind."""
    version4, version6 = await asyncio.gather(ask("A"), ask("AAAA"))
    if version4 is None or (version6 is None and not version4):  # some resolvers never answer for IPv6
        return None
    versions = (sorted(str(ipaddress.ip_address(text)) for text in texts) for texts in (version4, version6 or ()))
    return [address for addresses in versions for address in addresses[:MAX_ADDRESSES]]


async def _get(
    session: aiohttp.ClientSession, url: str, size_bytes: int, server_name: str | None = None
) -> tuple[int, bytes]:
    """Return a response's status and the first bytes of its body; no bytes if the body is shorter. Like an authority,
    accepts any certificate."""
    async with session.get(url, allow_redirects=False, ssl=False, server_hostname=server_name) as response:
        with contextlib.suppress(asyncio.IncompleteReadError):
            return response.status, await response.content.readexactly(size_bytes)
        return response.status, b""
