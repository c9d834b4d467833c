"""Certificates of a server: what other packages call."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from zlayer.base.clock import Clock, SteadyClock
from zlayer.config import Config
from zlayer.control.certificates.acme_account import AcmeAccount
from zlayer.control.certificates.acme_process import Acme, AcmeProcess
from zlayer.control.certificates.cluster_authority import ClusterAuthority
from zlayer.control.certificates.host_checks import HostChecks
from zlayer.control.certificates.host_probe import HostProbe, NetworkProbe
from zlayer.control.certificates.inspection import inspect_chain
from zlayer.control.certificates.issuer import STATE, Issuer
from zlayer.control.certificates.key_distribution import KeyDistribution
from zlayer.control.certificates.manual import ManualCertificates
from zlayer.control.certificates.on_demand import Approvals, OnDemand
from zlayer.control.certificates.orders import Orders
from zlayer.control.certificates.renewal_info import RenewalInfo
from zlayer.control.certificates.secret_sealer import SecretSealer
from zlayer.control.certificates.staples import Staples
from zlayer.control.certificates.status_core import StatusInputs, certificate_views
from zlayer.control.certificates.unsealing import Unsealer
from zlayer.control.dns_zones import Zones
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.model.api import CertificateDetails, CertificateView, ResealView, SealingKeyView
from zlayer.model.ids import NodeId
from zlayer.model.security.certificates import NodeCertificates, SealedCertificates
from zlayer.security.keys import Authority, KeyringFile
from zlayer.store import AUTHORITY, ISSUER, Election, Store, Tables, WatchCache

OFF = (
    "ACME is off: to accept the terms of {url}, write `acme_agree_terms: true` into /etc/zlayer/config.yaml, "
    "then type `systemctl reload zlayer`"
)


class Certificates:
    """Manages the certificates of one server. Call `open` first, and run `loops` until the process exits."""

    def __init__(
        self,
        holder: str,
        store: Store,
        tables: Tables,
        cache: WatchCache,
        keys: KeyringFile,
        clock: Clock,
        config: Config,
        acme: Acme | None = None,
        probe: HostProbe | None = None,
    ) -> None:
        limits, settings = config.certificates, config.acme
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._distribution = KeyDistribution(NodeId(holder), tables, cache, keys)
        self.sealer = SecretSealer(tables, keys, self._distribution, clock, config.store)
        self.zones = Zones(tables, self.sealer)
        self._unsealer = Unsealer(self.sealer)
        election = Election(holder, tables.issuer, ISSUER, store, cache, SteadyClock(), limits.lease_s)
        acme = acme or AcmeProcess(limits)
        account = AcmeAccount(tables, self.sealer, clock, settings)
        self._authority = ClusterAuthority(tables, self.sealer, election, clock, limits)
        orders = Orders(tables, cache, self.sealer, self.zones, election, account, acme, clock, settings, limits)
        staples = Staples(tables, cache, election, clock, limits)
        renewal_info = RenewalInfo(tables, cache, election, clock, settings, limits)
        approvals = Approvals(tables, clock, settings, limits)
        self._on_demand = OnDemand(tables, cache, approvals, clock, settings, limits)
        probe = probe or NetworkProbe(config.http_port, limits, has_own_authority=bool(settings.directory))
        self._issuer = Issuer(
            tables,
            cache,
            self.sealer,
            election,
            self._authority,
            orders,
            staples,
            renewal_info,
            approvals,
            HostChecks(tables, cache, election, probe, clock, limits),
            clock,
            config,
        )
        self._election = election
        self._manual = ManualCertificates(tables, cache, self.sealer, account, acme, clock, limits)

    # -- start and background work ---------------------------------------------------------------------------------

    async def open(self) -> None:
        """Read the sealing keys. Does not raise: a node without TLS still runs, and `problem` has the error."""
        try:
            await self.sealer.open()
        except ZlayerError:
            return  # SecretSealer.turn logs this error and tries again

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the turn of each background loop by name. The caller supervises them."""
        return {"sealing keys": self.sealer.turn, "issuer": self._issuer.run, "on demand": self._on_demand.turn}

    async def recheck(self) -> None:
        """Apply changed settings now, without waiting for the next turn."""
        self._issuer.apply_settings()

    @property
    def is_issuer(self) -> bool:
        return self._election.is_held

    def unseal(self, sealed: SealedCertificates) -> NodeCertificates:
        """Decrypt the certificates in the orders of this node's agent."""
        return self._unsealer.unseal(sealed)

    def note_missing(self, host: str) -> bool:
        """Report that a client requested `host` in a TLS handshake, but there is no certificate for it. Return
        whether the host was queued for approval."""
        return self._on_demand.note_missing(host)

    def problem(self) -> str:
        """Why TLS does not work on this node; empty: it works."""
        if self.sealer.problem:
            return self.sealer.problem
        return "; ".join(f"{name}: {why}" for name, why in sorted(self._unsealer.problems.items()))

    # -- queries ---------------------------------------------------------------------------------------------------

    def list(self) -> Sequence[CertificateView]:
        """Return every certificate that an endpoint needs, and every manual one. Raises StoreUnavailableError before
        the state is loaded."""
        return certificate_views(self._status_inputs(), self._clock.now(), self._config.certificates)

    def get(self, name: str) -> CertificateDetails:
        """Return the manual certificate of that name, else the certificate of that host. Raises NotFoundError."""
        inputs = self._status_inputs()
        views = [
            view
            for view in certificate_views(inputs, self._clock.now(), self._config.certificates)
            if view.name == name
        ]
        if not views:
            raise NotFoundError(f"there is no certificate {name}", fix="see `zlayer certificate ls`")
        view = next((view for view in views if view.source == "manual"), views[0])
        record = inputs.certificates.get((view.source, name))
        if record is None:
            return CertificateDetails(certificate=view)
        info = inspect_chain(record.chain_pem)
        return CertificateDetails(
            certificate=view, chain_pem=record.chain_pem, fingerprint=info.fingerprint, key_kind=info.key_kind
        )

    def authority_pem(self) -> str:
        """Return the cluster CA's certificate for clients to trust, followed by those of replaced CAs that are still
        trusted. Raises NotFoundError before the CA exists."""
        record = self._cache.snapshot(self._tables.authority).get((AUTHORITY,))
        if record is None:
            raise NotFoundError("the cluster has no CA yet", why="it is created for the first endpoint with TLS")
        now = self._clock.now()
        earlier = [authority.certificate_pem for authority in record.value.earlier if authority.until > now]
        return record.value.certificate_pem + "".join(earlier)

    async def replace_authority(self) -> str:
        """Replace the cluster CA that signs new certificates. Return the new `authority_pem`. Raises SealError."""
        new_authority = await self._authority.replace()
        await self._cache.reached((await self._tables.authority.get(AUTHORITY)).mod_revision)
        return new_authority.trusted_pem

    async def authority(self) -> Authority:
        """Return the cluster CA, which also signs the certificates between nodes. Creates it if there is none yet.
        Raises SealError."""
        return await self._authority.authority()

    def _status_inputs(self) -> StatusInputs:
        tables, cache = self._tables, self._cache
        state = cache.find(tables.issuer_state, STATE).value
        authority = cache.find(tables.authority, AUTHORITY).value
        acme_off = "" if self._config.acme.agree_terms else OFF.format(url=self._config.acme.url)
        return StatusInputs(
            desired=self._issuer.needed_certificates(),
            certificates={
                (key[0], key[1]): record.value for key, record in cache.snapshot(tables.certificates).items()
            },
            hosts={key[0]: record.value for key, record in cache.snapshot(tables.hosts).items()},
            issuer=state if state is not None and state.directory == self._config.acme.url else None,
            acme_off=self.sealer.problem or acme_off,
            seed=authority.certificate_pem if authority is not None else "",
        )

    # -- changes by operators --------------------------------------------------------------------------------------

    async def add(self, name: str, chain_pem: str, key_pem: str) -> CertificateDetails:
        """Store a manual certificate. Raises InvalidError, CertificateRefusedError, SealError."""
        await self._manual.add(name, chain_pem, key_pem)
        return self.get(name)

    async def remove(self, name: str) -> None:
        """Delete a manual certificate. Raises NotFoundError, ConflictError."""
        await self._manual.remove(name)

    async def renew(self, host: str) -> CertificateDetails:
        """Request the renewal of a host's ACME certificate. Raises NotFoundError, ConflictError."""
        await self._manual.renew(host)
        return self.get(host)

    async def repeat_failed_orders(self, hosts: Iterable[str]) -> None:
        """Let the failed orders of hosts be repeated now, because their site was deployed. Raises StoreError."""
        await self._manual.repeat_failed_orders(hosts)

    async def revoke(self, host: str, reason: str) -> CertificateView:
        """Revoke a host's ACME certificate, and return its new status.

        Raises NotFoundError, ConflictError, AcmeError.
        """
        await self._manual.revoke(host, reason)
        view = next((view for view in self.list() if view.name == host), None)
        return view or CertificateView(name=host, source="", state="missing", message="no endpoint needs it any more")

    def keys(self) -> tuple[SealingKeyView, ...]:
        """Return the sealing keys. Raises SealError."""
        return tuple(
            SealingKeyView(id=key, made_at=made_at, is_current=index == 0)
            for index, (key, made_at) in enumerate(self.sealer.keys)
        )

    async def rotate_keys(self) -> ResealView:
        """Create a new sealing key, and reseal all secrets with it. Raises SealError."""
        count = await self.sealer.rotate()
        return ResealView(records=count, keys=self.keys())

    async def reset_keys(self) -> ResealView:
        """Delete all secrets that can no longer be decrypted, and create a new sealing key. For lost keys only.

        Raises ConflictError while this or another server has the keys, so that a mistyped command deletes nothing.
        """
        if self.sealer.is_open:
            raise ConflictError(
                "the sealing keys are not lost",
                why="all secrets can be decrypted",
                fix="zlayer keys rotate, if the keys may have leaked",
            )
        if self._distribution.servers_with_keys():
            raise ConflictError(
                "the sealing keys are not lost",
                why="other servers have them, and send them to this one",
                fix="start one of them; if it is gone for good: zlayer node rm --force",
            )
        count = await self.sealer.reset()
        return ResealView(records=count, keys=self.keys())
