"""Turns a new spec into records: revision, virtual addresses, scale. Pure.

The caller writes the result in one guarded transaction. Decisions that depend on other deployments (public endpoints,
addresses) are guarded by the `admission` record, which every such transaction writes.
"""

import contextlib
from collections.abc import Collection, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network

import msgspec

from zlayer.config import Config, NetworkConfig
from zlayer.control.admission.former_sites_core import with_former_sites
from zlayer.control.admission.grants_core import keep_consent
from zlayer.control.admission.proxy_limits_core import check_hosts_and_endpoints, check_ports
from zlayer.control.admission.renames_core import advise_on_rename
from zlayer.control.scaling.autoscale_core import has_targets
from zlayer.errors import AddressesExhaustedError, ConflictError, InvalidError
from zlayer.model.databases.recognition import with_places_of
from zlayer.model.deployment import AdaptiveScale, Deployment, FixedScale, PerNodeScale, Service
from zlayer.model.edge.dns_zones import find_zone
from zlayer.model.edge.http_rules import ForwardAuth, OidcAuth
from zlayer.model.edge.site_guards import MAX_GUARDS_CHARS, describe_guards
from zlayer.model.edge.wide_ranges import container_ranges, is_wide
from zlayer.model.jobs import has_runs
from zlayer.model.network import UNTRUSTED_ADDRESS
from zlayer.model.records import DeploymentRecord, ScaleRecord, VirtualAddress
from zlayer.model.security.sign_in import normalize_users
from zlayer.model.storage.host_folders import with_named_folders
from zlayer.model.storage.missing_data_core import select_waiting, waiting_scale, waits_for_data
from zlayer.model.storage.stored_passwords import plan_unset_passwords
from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.storage.written_data import WrittenRecord, plan_unset_logins
from zlayer.model.workload import fingerprint
from zlayer.spec import AUTO_UPGRADE, claims_of, conflict_fix, find_conflicts, find_mixed_headers


class ExistingRecords(msgspec.Struct, frozen=True, kw_only=True):
    """The stored records that admission depends on."""

    record: DeploymentRecord | None = None  # of this deployment; None: the first deploy
    scales: Mapping[str, ScaleRecord] = {}  # of this deployment, by service
    others: Sequence[Deployment] = ()  # the specs of all other deployments
    addresses: Mapping[tuple[str, str], VirtualAddress] = {}  # of all deployments
    # Number of free addresses for the deployment's replicas on all nodes; None: not known
    free_addresses: int | None = None
    written: Mapping[str, WrittenRecord | None] = {}  # by existing volume of this deployment; None: not known
    with_replicas: Collection[str] = ()  # `Deployment.key` of each deployment that needs replicas
    nodes: int = 0  # how many the cluster has; 0: not known
    missing: Collection[VolumeKey] = ()  # this deployment's volumes whose data is missing


class AdmissionPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The records to write. `record` None: the spec is deployed already, so there is no new revision."""

    record: DeploymentRecord | None
    scales: Mapping[str, ScaleRecord] = {}
    addresses: Mapping[str, VirtualAddress] = {}  # new virtual addresses, by service

    @property
    def is_empty(self) -> bool:
        """Return whether there is nothing to write."""
        return self.record is None and not (self.scales or self.addresses)


def plan_admission(
    spec: Deployment,
    existing: ExistingRecords,
    now: float,
    config: Config,
    *,
    rolled_back_from: int | None = None,
    restores: int | None = None,
    because: str = "",
    is_file: bool = False,
) -> AdmissionPlan:
    """Return the records that deploying `spec` writes.

    `restores`: the revision whose spec this is, when a roll-back or an operator brings it back. `rolled_back_from`: the
    revision that failed, and `because` why. `is_file`: a user deploys a file, and changes not only a part of the spec.

    Raises ConflictError (another deployment claims an endpoint, the name differs from an existing one in case only, the
    deployment is being deleted, or a volume would lose its data) and AddressesExhaustedError (no virtual address is
    left, or the nodes have too few addresses for the replicas).
    """
    record = existing.record
    former = record.spec if record is not None else None
    spec = with_former_sites(spec, former)
    if record is not None:
        if restores is not None or rolled_back_from is not None:
            spec = with_places_of(spec, record.spec)
        _check_name_and_state(record, spec)
        if rolled_back_from is None:  # a roll-back finds the data of its volumes where it was
            _check_volumes(spec, record.spec)
    if rolled_back_from is None:
        check_hosts_and_endpoints(spec, former, existing.others)
    _check_claims(spec, existing, config)
    _check_site_guards(spec)
    # When a user deploys the spec that a roll-back restored, the spec becomes the desired one: the deployment no longer
    # counts as rolled back.
    was_rolled_back = record is not None and (rolled_back_from is not None or record.rolled_back_from is not None)
    did_omit = record is not None and record.allow_omits_containers
    omits = did_omit or ((is_file or record is None) and _has_wide_allow(spec, config.network))
    is_changed = record is None or record.spec != spec or was_rolled_back or omits != did_omit
    new_record = None
    if is_changed:
        new_record = DeploymentRecord(
            spec=spec,
            revision=1 if record is None else record.revision + 1,
            created_at=now if record is None else record.created_at,
            updated_at=now,
            rolled_back_from=rolled_back_from,
            restores=restores,
            rolled_back_because=because,
            users_since=_plan_users_since(spec, record, now),
            unset_passwords=plan_unset_passwords(spec, record),
            unset_logins=plan_unset_logins(spec, record, existing.written),
            allow_omits_containers=omits,
        )
    is_restore = rolled_back_from is not None or restores is not None
    replaced = record.spec.services if record is not None and is_restore else {}
    scales = {
        name: _plan_scale(service, existing.scales.get(name), now, replaced.get(name), spec.name)
        for name, service in spec.services.items()
    }
    for service in select_waiting(spec, existing.missing):  # also a new or renamed service
        if not waits_for_data(scales[service.name]):
            scales[service.name] = waiting_scale(scales[service.name], now)
    before, wanted = (sum(scale.wanted for scale in group.values()) for group in (existing.scales, scales))
    check_addresses(spec.name, before, wanted, existing.free_addresses)
    if wanted and existing.nodes and rolled_back_from is None:
        running = [other for other in existing.others if other.key in existing.with_replicas]
        check_ports(spec, former, running, existing.nodes)
    return AdmissionPlan(
        record=new_record,
        scales={name: scale for name, scale in scales.items() if existing.scales.get(name) != scale},
        addresses=_assign_addresses(spec, existing, config.network),
    )


def _plan_users_since(spec: Deployment, record: DeploymentRecord | None, now: float) -> dict[str, dict[str, float]]:
    """Return `DeploymentRecord.users_since` for the next revision."""
    before = _sign_in_policies(record.spec) if record is not None else {}
    times: dict[str, dict[str, float]] = {}
    for (service, endpoint), policy in _sign_in_policies(spec).items():
        is_kept = record is not None and before.get((service, endpoint)) == policy
        kept = record.users_since.get(service, {}) if record is not None else {}
        times.setdefault(service, {})[endpoint] = kept.get(endpoint, 0.0) if is_kept else now
    return times


def _sign_in_policies(spec: Deployment) -> dict[tuple[str, str], object]:
    """Return who may enter, by service and endpoint with `auth: {oidc: …}`."""
    return {
        (service.name, endpoint.name): (endpoint.auth.provider, normalize_users(endpoint.auth.users))
        for service in spec.services.values()
        for endpoint in service.endpoints
        if isinstance(endpoint.auth, OidcAuth)
    }


def carry_over(spec: Deployment, before: Deployment | None) -> Deployment:
    """Return `spec` with what files cannot declare: grants, the number of restarts and, where it has no newer one, the
    digest and processors of each image. Without them an unchanged file would be a change."""
    spec = keep_consent(spec, before)
    services = dict(spec.services)
    for name, service in spec.services.items():
        current = before.services.get(name) if before is not None else None
        if current is not None:
            image = service.image
            if not image.digest and image.name == current.image.name:
                image = msgspec.structs.replace(image, digest=current.image.digest)
            if image.digest == current.image.digest:
                image = msgspec.structs.replace(image, architectures=current.image.architectures)
            carried = msgspec.structs.replace(
                service, image=image, restarts=current.restarts, variables=current.variables, replaced=current.replaced
            )
            services[name] = _without_new_default(_without_auto_upgrade(carried, current), current)
    return msgspec.structs.replace(spec, services=services)


def _without_auto_upgrade(service: Service, current: Service) -> Service:
    """Return the service without the variable that earlier releases did not give MariaDB, unless it gets new containers
    anyway."""
    name, value = AUTO_UPGRADE
    if service.env.get(name) != value or name in current.env:
        return service
    earlier = msgspec.structs.replace(service, env={key: text for key, text in service.env.items() if key != name})
    same = msgspec.structs.replace(earlier, secrets=current.secrets, live_passwords=current.live_passwords)
    return earlier if fingerprint(same) == fingerprint(current) else service


def _without_new_default(service: Service, current: Service) -> Service:
    """Return the service without the defaults of `health` that the release which stored `current` did not have, if
    nothing else has changed: a file that it deployed must not count as a change."""
    health = service.health
    if health.first_request and current.health.first_request is None:
        health = msgspec.structs.replace(health, first_request=None)
    if current.health.restarts_late is None:
        health = msgspec.structs.replace(health, restarts_late=None)
    earlier = msgspec.structs.replace(service, health=health)
    compared = msgspec.structs.replace(earlier, secrets=current.secrets, live_passwords=current.live_passwords)
    return earlier if compared == current else service


def check_scale(service: Service, wanted: int, deployment: str) -> None:
    """Raise InvalidError when the service may not have `wanted` replicas."""
    where = f"{deployment}.{service.name}"
    if service.rtype != "service":
        raise InvalidError(
            f"{where} is a {service.rtype}",
            why="jobs have runs, not replicas",
            fix=f"start a run: zlayer job run {deployment}/{service.name}",
        )
    if wanted < 0:
        raise InvalidError(f"cannot scale {where} to {wanted}", why="the number is negative", fix="ask for 0 or more")
    scale = service.scale
    if isinstance(scale, AdaptiveScale) and wanted != 0 and not scale.min <= wanted <= scale.max:
        raise InvalidError(
            f"cannot scale {where} to {wanted}",
            why=f"its scale is adaptive from {scale.min} to {scale.max}",
            fix=f"ask for {scale.min} to {scale.max}, stop it with 0, or change scale in its file",
        )
    if service.placement.singleton and wanted > 1:
        raise InvalidError(
            f"cannot scale {where} to {wanted}", why="it is a singleton (placement.singleton)", fix="ask for 0 or 1"
        )
    shared = next((volume for volume in service.volumes if volume.is_shared_writable), None)
    if shared is not None and wanted > 1 and not isinstance(scale, PerNodeScale):
        raise InvalidError(
            f"cannot scale {where} to {wanted}",
            why=f"all replicas would write to the same volume at {shared.target}",
            fix="ask for 0 or 1, or write `per_replica: true` or `read_only: true` on the volume",
        )


def check_zones(asked: Deployment, zones: Sequence[str]) -> None:
    """Raise InvalidError for a host that needs access to its DNS zone, if the zone is not known."""
    for service in asked.services.values():
        for endpoint in service.endpoints:
            is_issued = endpoint.ends_tls and endpoint.is_public and endpoint.tls == "auto"
            for host in endpoint.hosts:
                if find_zone(host.lower(), zones) is not None:
                    continue
                where = f"services.{service.name}.endpoints.{endpoint.name}: {host}"
                if is_issued and host.startswith("*"):
                    raise InvalidError(
                        "found a wildcard host; tls: auto needs access to its DNS zone",
                        where=where,
                        why="authorities issue wildcard certificates only after a DNS record was written",
                        fix="type `zlayer dns add DOMAIN`, or write `tls: on_demand`, or tls: manual with tls_secret",
                    )
                if endpoint.dns == "auto":
                    raise InvalidError(
                        "dns: auto needs access to the host's DNS zone",
                        where=where,
                        fix="type `zlayer dns add DOMAIN`, or remove dns: auto and write the records yourself",
                    )


def check_providers(asked: Deployment, providers: Collection[str]) -> None:
    """Raise InvalidError for an endpoint whose identity provider is not known."""
    for service in asked.services.values():
        for endpoint in service.endpoints:
            if isinstance(endpoint.auth, OidcAuth) and endpoint.auth.provider not in providers:
                raise InvalidError(
                    f"there is no identity provider {endpoint.auth.provider}",
                    where=f"services.{service.name}.endpoints.{endpoint.name}.auth",
                    why=f"known are {', '.join(sorted(providers))}" if providers else "",
                    fix=f"zlayer sign-in add {endpoint.auth.provider} --client-id ID",
                )


def check_addresses(deployment: str, before: int, wanted: int, free: int | None) -> None:
    """Raise AddressesExhaustedError when the nodes can never have addresses for so many replicas. A request for no more
    than `before` is never refused."""
    if free is not None and wanted > max(before, free):
        raise AddressesExhaustedError(
            f"{deployment} cannot have {wanted} replicas",
            why=f"each replica needs an address of its node, and the nodes have {max(0, free)} left",
            fix="add a node (zlayer token create), or use fewer replicas",
        )


def _check_name_and_state(record: DeploymentRecord, spec: Deployment) -> None:
    had = record.spec
    if (had.base.lower(), had.environment) != (spec.base.lower(), spec.environment):
        raise ConflictError(
            f"{had.name} is the environment {had.environment} of {had.base}"
            if had.base
            else f"there is a deployment {had.name} that is no environment of {spec.base}",
            why="this file would replace its services and take its volumes",
            fix=f"choose another name, or deploy the file of {had.base} with "
            + (f"--preview {had.branch}" if had.branch else f"--env {had.environment}")
            if had.base
            else f"give the environment another name, or remove that deployment first: zlayer down {had.name}",
        )
    if record.spec.name != spec.name:
        raise ConflictError(
            f"a deployment named {record.spec.name} exists",
            where=spec.name,
            why="names are unique without regard to case",
            fix=f"write `deployment: {record.spec.name}`, or choose another name",
        )
    if record.deleting:
        raise ConflictError(
            f"deployment {spec.name} is being deleted",
            why="its replicas are still draining or stopping",
            fix=f"wait until `zlayer status {spec.name}` no longer finds it, then deploy again",
        )


def _check_volumes(spec: Deployment, before: Deployment) -> None:
    """Raise ConflictError when `per_replica` of a volume changes: its data would be in another folder, and the service
    would start without it."""
    known = {(volume.name, volume.per_replica) for service in before.services.values() for volume in service.volumes}
    for service in spec.services.values():
        for volume in service.volumes:
            flipped = (volume.name, not volume.per_replica)
            if volume.name is not None and flipped in known and (volume.name, volume.per_replica) not in known:
                was = "one for all replicas" if volume.per_replica else "one for each replica"
                raise ConflictError(
                    f"per_replica of volume {volume.name} cannot change",
                    where=f"services.{service.name}.volumes",
                    why=f"it was {was}, and {spec.name}.{service.name} would start with an empty one",
                    fix=f"write `per_replica: {str(not volume.per_replica).lower()}`, or give the volume another name "
                    "and copy the data there",
                )


def _check_claims(spec: Deployment, existing: ExistingRecords, config: Config) -> None:
    """Raise ConflictError when another deployment has claimed an endpoint. All stored specs passed this check, so every
    conflict concerns `spec`."""
    ports = {"http_port": config.http_port, "https_port": config.https_port}
    own = claims_of(spec, **ports)
    if not own:
        return
    claims = [claim for other in existing.others for claim in claims_of(other, **ports)] + own
    for first, claim, why in (*find_conflicts(claims), *find_mixed_headers(claims)):
        if claim.deployment == spec.name:
            fix = f"{conflict_fix(first, claim)}, or take the other deployment down"
            other = next((one for one in existing.others if one.name == first.deployment), None)
            if other is not None and existing.record is None:
                fix = advise_on_rename(spec, other, fix) or fix
            raise ConflictError(
                f"endpoint {claim.owner} cannot be served",
                where=f"services.{claim.service}.endpoints",
                why=f"{why} by {first.owner}",
                fix=fix,
            )


def _check_site_guards(spec: Deployment) -> None:
    """Raise InvalidError when the file server of a static site could not be told all its guarded paths."""
    for service in spec.services.values():
        for endpoint in service.endpoints if service.static is not None else ():
            if endpoint.is_public and (chars := len(describe_guards(endpoint, service.endpoints))) > MAX_GUARDS_CHARS:
                raise InvalidError(
                    f"the static site {service.name} has too many paths with rules",
                    where=f"services.{service.name}.endpoints.{endpoint.name}",
                    why=f"its paths and `except` have {chars} characters, at most {MAX_GUARDS_CHARS} are allowed",
                    fix="write the folder that contains several of them",
                )


def _plan_scale(
    service: Service, current: ScaleRecord | None, now: float, replaced: Service | None, deployment: str
) -> ScaleRecord:
    """Return the scale after a deploy; the current record itself when the number stays.

    `replaced`: the service's spec that a roll-back or undo replaces. These are no deploys of a file, so the current
    number stays if both specs declare the same `scale`.
    """
    has_data = any(volume.name for volume in with_named_folders(service).volumes)
    if current is not None and waits_for_data(current) and has_data:
        # The service would start with empty volumes, and `zlayer restore --all` would no longer find it
        return msgspec.structs.replace(current, stopped=_count_at_start(service, current))
    if current is not None and replaced is not None and replaced.scale == service.scale:
        # The restored spec may have a volume that only one replica may write to
        with contextlib.suppress(InvalidError):
            check_scale(service, current.wanted, deployment)
            return current
    if current is not None and current.wanted and service.network.share:
        return current  # follows the service whose network it uses
    wanted = service.initial_replicas
    if current is not None and not isinstance(service.scale, FixedScale):
        fits = not isinstance(service.scale, AdaptiveScale) or service.scale.clamp(current.wanted) == current.wanted
        wanted = current.wanted if fits else wanted
        if isinstance(service.scale, AdaptiveScale) and has_targets(service.scale):
            wanted = service.scale.clamp(current.wanted)  # a lower `max` does not end the load
        wanted = wanted or service.initial_replicas if isinstance(service.scale, PerNodeScale) else wanted
    if current is not None and current.wanted == wanted:
        return current
    return ScaleRecord(wanted=wanted, by="spec", reason=f"scale is {_describe_mode(service)}", at=now)


def _count_at_start(service: Service, current: ScaleRecord) -> int:
    """Return the number of replicas with which a stopped service starts after a deploy."""
    if isinstance(service.scale, AdaptiveScale):
        return service.scale.clamp(current.stopped)
    return service.initial_replicas if isinstance(service.scale, FixedScale) else current.stopped


def _describe_mode(service: Service) -> str:
    scale = service.scale
    if isinstance(scale, AdaptiveScale):
        return f"adaptive from {scale.min} to {scale.max}"
    if isinstance(scale, PerNodeScale):
        return "one replica per node"
    return f"fixed {scale.replicas}" if isinstance(scale, FixedScale) else "manual"


def trusted_proxy_warnings(spec: Deployment, trusted: Sequence[str]) -> tuple[str, ...]:
    """Return a warning for each endpoint whose `allow` contains a trusted proxy: the data plane compares the addresses
    of the clients behind the proxy, not the proxy's."""
    proxies, warnings = [ip_network(text, strict=False) for text in trusted], []
    for service in spec.services.values():
        for endpoint in service.endpoints:
            allowed = [ip_network(text) for text in endpoint.allow]
            shared = [proxy for proxy in proxies if any(_overlap(network, proxy) for network in allowed)]
            if shared:
                warnings.append(
                    f"{spec.name}/{service.name}/{endpoint.name}: `allow` contains the trusted proxy {shared[0]}, but "
                    "clients behind it are admitted by their own addresses: write those"
                )
    return tuple(warnings)


def _has_wide_allow(spec: Deployment, network: NetworkConfig) -> bool:
    ranges = container_ranges(network)
    endpoints = (endpoint for service in spec.services.values() for endpoint in service.endpoints)
    return any(is_wide(text, ranges) for endpoint in endpoints for text in endpoint.allow)


def auth_service_warnings(spec: Deployment, others: Mapping[str, Deployment]) -> tuple[str, ...]:
    """Return a warning for each endpoint whose auth service does not exist, or is the app itself. `others`: the
    deployments of the cluster by key."""
    deployments, warnings = {**others, spec.key: spec}, []
    for service in spec.services.values():
        for endpoint in service.endpoints:
            if isinstance(endpoint.auth, ForwardAuth):
                name, _, owner = endpoint.auth.service.partition(".")
                asked = deployments.get(owner.lower())
                if asked is None or asked.auth_endpoint(name, spec.name) is None:
                    warnings.append(
                        f"{spec.name}/{service.name}/{endpoint.name}: requests get status 502 until {owner} has a "
                        f"service {name} with an http endpoint that {spec.name} can reach (`expose: cluster`)"
                    )
                elif (owner.lower(), name, endpoint.auth.path) == (spec.key, service.name, "/"):
                    warnings.append(
                        f"{spec.name}/{service.name}/{endpoint.name}: `auth` asks the service itself for /, and every "
                        "request passes if that page needs no login: name the auth service, or its `path`"
                    )
    return tuple(warnings)


def host_network_warnings(spec: Deployment, others: Mapping[str, Deployment]) -> tuple[str, ...]:
    """Return a warning for each port that a service needs on the node's own network and that the proxy uses there for
    another service: the container could not listen on it."""
    deployments = {**others, spec.key: spec}.values()
    services = [(deployment.name, service) for deployment in deployments for service in deployment.services.values()]
    taken = {
        (endpoint.listen, endpoint.protocol == "udp"): f"{deployment}/{service.name}/{endpoint.name}"
        for deployment, service in services
        for endpoint in service.endpoints
        if endpoint.is_public and not service.network.host
    }
    warnings = []
    for service in spec.services.values():
        for endpoint in service.endpoints if service.network.host else ():
            other = taken.get((endpoint.port, endpoint.protocol == "udp"))
            if other is not None:
                warnings.append(
                    f"{spec.name}/{service.name}: on the nodes, port {endpoint.port} is in use for {other}: let one of "
                    "them listen on another port"
                )
    return tuple(warnings)


def client_address_warnings(spec: Deployment, nodes: int) -> tuple[str, ...]:
    """Return a warning for each public endpoint whose server may not see its clients' addresses. `nodes`: how many the
    cluster has."""
    return tuple(
        f"{spec.name}/{service.name}/{endpoint.name}: clients of nodes without a replica all appear as "
        f"{UNTRUSTED_ADDRESS}: if the server limits or blocks by address, send them to the replica's node"
        for service in spec.services.values()
        for endpoint in service.endpoints
        if nodes > 1 and not service.network.host and endpoint.is_public and not endpoint.is_http
        if endpoint.proxy_protocol in ("none", "in") and not endpoint.listen_address
    )


def extra_host_warnings(spec: Deployment, others: Mapping[str, Deployment]) -> tuple[str, ...]:
    """Return a warning for each line of `extra_hosts` that names a service which this deployment cannot reach."""
    warnings = []
    for service in spec.services.values():
        for host in service.extra_hosts:
            if not host.deployment or host.deployment == spec.key:
                continue
            other = others.get(host.deployment)
            target = other.services.get(host.ip) if other is not None else None
            if target is None or not any(endpoint.for_cluster for endpoint in target.endpoints):
                warnings.append(
                    f"{spec.name}/{service.name}: {host.name} is unknown until {host.deployment} has a service "
                    f"{host.ip} with `expose: cluster` at an endpoint"
                )
    return tuple(warnings)


def _overlap(one: IPv4Network | IPv6Network, other: IPv4Network | IPv6Network) -> bool:
    return one.version == other.version and one.overlaps(other)


def _assign_addresses(spec: Deployment, existing: ExistingRecords, network: NetworkConfig) -> dict[str, VirtualAddress]:
    """Return new virtual addresses for services that have none: the lowest free number, the same in both prefixes. Jobs
    get no address, since they serve no requests."""
    prefix4, prefix6 = ip_network(network.service_prefix4), ip_network(network.service_prefix6)
    taken4 = {address.address4 for address in existing.addresses.values()}
    taken6 = {address.address6 for address in existing.addresses.values()}
    numbers = iter(range(1, prefix4.num_addresses - 1))
    addresses: dict[str, VirtualAddress] = {}
    for name, service in spec.services.items():
        if has_runs(service) or (spec.key, name) in existing.addresses:
            continue
        for number in numbers:
            address4, address6 = str(prefix4[number]), str(prefix6[number])
            if address4 not in taken4 and address6 not in taken6:
                break
        else:
            raise AddressesExhaustedError(
                f"no virtual address is left for {spec.name}.{name}",
                where=network.service_prefix4,
                why=f"{len(existing.addresses)} services have one",
                fix="remove a deployment: zlayer down NAME",
            )
        addresses[name] = VirtualAddress(deployment=spec.name, service=name, address4=address4, address6=address6)
    return addresses
