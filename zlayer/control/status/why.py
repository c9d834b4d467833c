"""Answers `zlayer why` from the watch cache, the decision records, and checks on the machine."""

import asyncio
import ipaddress
import re
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.base.units import format_size
from zlayer.config import Config
from zlayer.control.diagnosis.observed_core import Inspection, ObservedDeployment, Survey
from zlayer.control.problems.problems import Problems
from zlayer.control.status.decisions import Decisions
from zlayer.control.status.status import Deployments
from zlayer.control.status.why_core import (
    Evidence,
    auth_service_fact,
    explain_deployment,
    explain_replica,
    explain_service,
    explain_url,
)
from zlayer.control.status.why_replica_core import newest_of
from zlayer.control.status.why_url_core import (
    Ports,
    RequestedUrl,
    find_endpoint,
    name_fact,
    parse_url,
    with_deploy_command,
)
from zlayer.errors import ForbiddenError, InvalidError, NotFoundError, StoreError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.api import CertificateView
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.edge.zone import ZONE
from zlayer.model.ids import AllocationId
from zlayer.model.problems import ProblemView
from zlayer.model.records import Decision
from zlayer.model.why import Listening, Resolved, WhyFact, WhyView
from zlayer.store import Tables, WatchCache

SHOWN_DECISIONS = 8
_NUMBERS = re.compile(r"[0-9a-f.]*[0-9][0-9a-f.]*")  # times, attempts, ids
_READ_DECISIONS = 500
_MAX_CHECKED = 8  # replicas whose ports are read; only one is shown


class Diagnostics:
    """Explains the state of deployments, services, replicas and URLs. Reads only.

    `certificates` lists the certificates of endpoints. `listening` reads the TCP ports on which the programs of a
    replica listen; it returns None if that is not possible. `look_up` asks the machine's resolver for a name.
    """

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        deployments: Deployments,
        decisions: Decisions,
        certificates: Callable[[], Sequence[CertificateView]],
        listening: Callable[[AllocationStatus], Awaitable[Listening | None]],
        clock: Clock,
        config: Config,
        look_up: Callable[[str], Awaitable[Resolved | None]],
        problems: Problems | None = None,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._deployments = deployments
        self._decisions = decisions
        self._certificates = certificates
        self._listening = listening
        self._clock = clock
        self._config = config
        self._look_up = look_up
        self._problems = problems

    async def explain(self, target: str, check_access: Callable[[str | None], None] = lambda _: None) -> WhyView:
        """Explain why DEPLOYMENT[/SERVICE[/REPLICA]] or a URL is in its state. Raises NotFoundError, InvalidError.

        `check_access` raises unless the caller may see a deployment. It gets None for a URL, whose explanation may
        name any deployment.
        """
        if "://" in target:
            check_access(None)
            return await self._explain_url(parse_url(target))
        parts = target.split("/") if "/" in target else target.split(".")
        is_known = (parts[0].lower(),) in self._cache.snapshot(self._tables.deployments)
        if not is_known and _is_host(target.partition("/")[0]):
            check_access(None)
            return await self._explain_url(self._with_scheme(target))
        if len(parts) > 3 or not all(parts):
            raise InvalidError(f"{target!r} is neither DEPLOYMENT[/SERVICE[/REPLICA]] nor a URL", fix="zlayer status")
        deployment, service, replica = (*parts, "", "")[:3]
        check_access(deployment)
        evidence = await self._read_evidence(deployment)
        name = evidence.observed.record.spec.name
        if not service:
            view = explain_deployment(evidence)
        else:
            self._deployments.service(deployment, service)  # raises NotFoundError with the names of the services
            view = explain_service(evidence, service)
        if replica:
            number = int(replica) if replica.isascii() and replica.isdigit() else 0
            replica_view = explain_replica(evidence, service, number)
            if replica_view is None:
                if view.state == "ok":
                    raise NotFoundError(f"{name}/{service} has no replica {replica}", fix=f"zlayer status {name}")
                replica_view = msgspec.structs.replace(view, target=f"{name}/{service}/{replica}")
            view = replica_view
        view = self._with_largest_users(view, evidence, check_access)
        return _with_decisions(view, evidence)

    def _with_largest_users(
        self, view: WhyView, evidence: Evidence, check_access: Callable[[str | None], None]
    ) -> WhyView:
        """Add who uses the memory of the node on which the explained replica was killed for lack of it."""
        views = (one for own in evidence.observed.views.values() for one in own)
        replica = next((one for one in views if one.allocation.id == view.allocation), None)
        status = replica.status if replica is not None else None
        exited = (status.exit or status.last_exit) if status is not None else None
        if replica is None or exited is None or not exited.oom_killed or view.state == "ok":
            return view
        service = evidence.observed.record.spec.services.get(replica.allocation.service)
        if service is None or service.resources.memory_bytes is not None:
            return view
        names = self._deployments.names(lambda _: True, with_ids=True).ids
        try:
            check_access(None)
        except ForbiddenError:  # the users are of any deployment
            return view
        stats = (one for one in evidence.observed.stats if one.node == replica.allocation.node)
        usage = sorted(((one.memory_bytes, one.id) for node in stats for one in node.usage), reverse=True)
        users = [f"{names[key].replace('.', '/')} {format_size(size)}" for size, key in usage[:3] if key in names]
        fact = WhyFact(name="memory", state="note", text=f"the largest users on {replica.node} now: {', '.join(users)}")
        return msgspec.structs.replace(view, facts=(*view.facts, fact)) if users else view

    async def _explain_url(self, url: RequestedUrl) -> WhyView:
        specs = [
            record.value.spec
            for record in self._cache.snapshot(self._tables.deployments).values()
            if not record.value.deleting
        ]
        ports = Ports(http=self._config.http_port, https=self._config.https_port)
        match = await asyncio.to_thread(find_endpoint, url, specs, ports)
        if match.claim is None and (owner := match.deployment or (specs[0].name if len(specs) == 1 else "")):
            match = with_deploy_command(match, self._deployments.observed(owner).deploy_command)
        if match.claim is None:
            fact = match.facts[-1]
            return WhyView(target=url.url, state="wrong", cause=fact.cause, fix=fact.fix, facts=match.facts)
        evidence = await self._read_evidence(match.claim.deployment)
        facts = match.facts
        if match.auth_service:
            owner = match.auth_service.partition(".")[2].lower()
            asked = await self._read_evidence(owner) if any(spec.key == owner for spec in specs) else None
            auth = auth_service_fact(asked, match.auth_service, match.claim.deployment, url.url)
            facts = facts if auth is None else (*facts, auth)
        view = explain_url(evidence, match.claim, url.host, facts, url.url)
        if view.state in ("ok", "note") and not _needs_no_dns(url.host):
            is_auto = any(
                endpoint.dns == "auto" and match.claim.host in endpoint.hosts
                for spec in specs
                for service in spec.services.values()
                for endpoint in service.endpoints
            )
            record = self._cache.find(self._tables.dns_hosts, match.claim.host).value if is_auto else None
            name = name_fact(url.host, await self._look_up(url.host), record)
            if name is not None:
                view = explain_url(evidence, match.claim, url.host, (name, *match.facts), url.url)
        return _with_decisions(view, evidence)

    def _with_scheme(self, target: str) -> RequestedUrl:
        """Return the URL for a host without `https://`: with the scheme of the endpoint that serves the host."""
        secure = parse_url(f"https://{target}")
        specs = [record.value.spec for record in self._cache.snapshot(self._tables.deployments).values()]
        ports = Ports(http=self._config.http_port, https=self._config.https_port)
        return secure if find_endpoint(secure, specs, ports).claim is not None else parse_url(f"http://{target}")

    async def _read_evidence(self, deployment: str) -> Evidence:
        observed = self._deployments.observed(deployment)
        decisions = await self._decisions.list(deployment, limit=_READ_DECISIONS)
        revisions = self._deployments.history(deployment)
        inspection = Inspection(
            services={(name, one.revision): spec for one in revisions for name, spec in one.spec.services.items()},
            newest=newest_of(decisions),
            listening=await self._read_ports(observed),
        )
        return Evidence(
            survey=Survey(observed=observed, now=self._clock.now(), config=self._config, inspection=inspection),
            certificates=self._certificates(),
            decisions=decisions,
            problems=self._list_problems(),
        )

    def _list_problems(self) -> Sequence[ProblemView]:
        try:
            return self._problems.list().problems if self._problems is not None else ()
        except StoreError:  # an unreadable record of another deployment must not hide the explanation
            return ()

    async def _read_ports(self, observed: ObservedDeployment) -> dict[AllocationId, Listening]:
        """Return the ports of replicas whose check does not pass, and of services without endpoints."""
        services = observed.record.spec.services
        without_endpoints = {name for name, service in services.items() if not service.endpoints}
        running = [
            view.status
            for name, views in observed.views.items()
            for view in views
            if view.status is not None and view.status.phase == "running"
            if view.status.health != "healthy" or name in without_endpoints
        ]
        running.sort(key=lambda status: status.health == "healthy")
        checked = [status for status in running[:_MAX_CHECKED] if status.pid]
        results = await asyncio.gather(*map(self._listening, checked))
        return {status.id: ports for status, ports in zip(checked, results, strict=True) if ports is not None}


def _with_decisions(view: WhyView, evidence: Evidence) -> WhyView:
    """Return the view with the newest decisions about its subject; for a service, also those about its replicas."""
    _, service, replica = (*view.log_of.split("/"), "", "")[:3]
    related = [
        decision
        for decision in evidence.decisions
        if not decision.service or decision.service == service or not service
    ]
    if view.target == view.log_of:
        related = [decision for decision in related if str(decision.replica or replica) == replica]
    return msgspec.structs.replace(view, decisions=tuple(_without_repeats(related)[-SHOWN_DECISIONS:]))


def _is_host(text: str) -> bool:
    """Return whether a text without `https://` can only be a URL: names of deployments contain no dot or colon."""
    return "." in text or ":" in text or text == "localhost"


def _needs_no_dns(host: str) -> bool:
    """Return whether the host is an address or the machine itself, so that no name server is asked."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost" or host.endswith((".localhost", f".{ZONE}"))
    return True


def _without_repeats(decisions: Sequence[Decision]) -> list[Decision]:
    """Return the decisions without those that a later one repeats, as every turn of a crash loop does."""
    newest: dict[tuple[object, ...], Decision] = {}
    for decision in decisions:
        key = (decision.kind, decision.service, decision.replica, _NUMBERS.sub("", decision.message))
        newest.pop(key, None)
        newest[key] = decision
    return [
        msgspec.structs.replace(decision, message=read_message(decision.message)[0]) for decision in newest.values()
    ]
