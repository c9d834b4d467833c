"""A worker's membership in its cluster: the enrolment from joining, and the renewal of its certificate."""

import asyncio
import logging

import msgspec

from zlayer.base.ca_bundles import split_certificates
from zlayer.base.clock import Clock
from zlayer.base.paths import Paths
from zlayer.config import CertificateLimits, Config
from zlayer.daemon.cluster.join_client import ask_to_return
from zlayer.errors import ZlayerError
from zlayer.link import Credentials, LinkUpstream
from zlayer.model.cluster import JOIN_PORT, SHARED, Enrolment, ReturnRequest
from zlayer.model.node import NodeRecord
from zlayer.security.keys import request_certificate, valid_between, write_enrolment

log = logging.getLogger(__name__)

RETRY_S = 60.0
RENEW_EVERY_S = 86400.0
MAX_WAIT_S = 3600.0  # the clock may be corrected, or the machine suspended


_RANGES = frozenset({"address_range", "service_range", "ula_prefix"})


def cluster_owned_settings(enrolment: Enrolment | None) -> frozenset[str]:
    """Return the settings that the cluster determines for this machine. Servers may change those that all nodes
    share."""
    if enrolment is None:
        return frozenset()
    return _RANGES if enrolment.role == "server" else _RANGES | {*SHARED}


def with_cluster_settings(config: Config, enrolment: Enrolment) -> Config:
    """Return the configuration with the cluster-wide settings as of the time of joining; orders bring later changes."""
    return msgspec.structs.replace(config, **{name: getattr(enrolment.settings, name) for name in (*_RANGES, *SHARED)})


def with_cluster_identity(record: NodeRecord, enrolment: Enrolment) -> NodeRecord:
    """Return the machine's record with the id, name, role and subnet that the cluster assigned."""
    return msgspec.structs.replace(
        record, id=enrolment.node, name=enrolment.name, role=enrolment.role, slice=enrolment.slice
    )


def known_authorities(before_pem: str, chain_pem: str) -> str:
    """Return the CAs that a node trusts after a renewal: the one that signed the new certificate, and the previous one,
    whose certificates some servers may still use."""
    signer, before = split_certificates(chain_pem)[-1], split_certificates(before_pem)
    return signer + next((authority for authority in before if authority != signer), "")


class Membership:
    """Owns the enrolment file while the node serves."""

    def __init__(
        self, enrolment: Enrolment, paths: Paths, clock: Clock, limits: CertificateLimits, join_port: int = JOIN_PORT
    ) -> None:
        """`clock`: the wall clock, which certificates refer to."""
        self._enrolment = enrolment
        self._path = paths.enrolment
        self._clock = clock
        self._limits = limits
        self._join_port = join_port
        self.problem = ""  # why the expired certificate is not renewed

    @property
    def servers(self) -> tuple[str, ...]:
        """The addresses of the servers' node links."""
        return self._enrolment.servers

    def credentials(self) -> Credentials:
        """Return the newest credentials."""
        known = self._enrolment
        return Credentials(
            authority=known.authority_pem.encode(), chain=known.certificate_pem.encode(), key=known.key_pem.encode()
        )

    async def turn(self, upstream: LinkUpstream) -> None:
        """Wait until the certificate is a day old, or a third of its validity is left, then replace it and its key."""
        known, now = self._enrolment, self._clock.now()
        begin, end = valid_between(known.certificate_pem)
        left_s = min(begin + RENEW_EVERY_S, end - (end - begin) * self._limits.renew_at) - now
        if left_s > 0:
            await self._clock.sleep(min(left_s, MAX_WAIT_S))
            return
        is_expired = now >= end
        request_pem, key_pem = await asyncio.to_thread(
            request_certificate, known.node, known.key_pem if is_expired else ""
        )
        try:
            chain_pem = await (self._ask_to_return(request_pem) if is_expired else upstream.certify(request_pem))
        except ZlayerError as exc:
            log.warning("this node's certificate is not renewed yet", extra={"why": str(exc), "until": end})
            self.problem = str(exc) if is_expired else ""
            await self._clock.sleep(RETRY_S)
            return
        self.problem = ""
        renewed = msgspec.structs.replace(
            self._enrolment,
            certificate_pem=chain_pem,
            key_pem=key_pem,
            authority_pem=known_authorities(self._enrolment.authority_pem, chain_pem),
        )
        await asyncio.to_thread(write_enrolment, self._path, renewed)
        self._enrolment = renewed
        log.info("this node's certificate is renewed", extra={"until": valid_between(chain_pem)[1]})
        await self._clock.sleep(RETRY_S if valid_between(chain_pem)[0] + RENEW_EVERY_S <= now else 0.0)  # clocks differ

    async def _ask_to_return(self, request_pem: str) -> str:
        known = self._enrolment
        servers = [f"{server.rpartition(':')[0]}:{self._join_port}" for server in known.servers]
        request = ReturnRequest(former_pem=known.certificate_pem, certificate_request_pem=request_pem)
        return await asyncio.to_thread(ask_to_return, servers, known.authority_pem, request)
