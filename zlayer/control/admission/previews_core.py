"""Limits the preview of a branch to what production's revision allows. Pure.

The file of a branch is not trusted, whoever deploys it. `as_preview` replaces what has an obvious substitute, and
`check_preview` refuses the rest.
"""

import math
from collections.abc import Collection, Iterator, Mapping

import msgspec

from zlayer.config import Config
from zlayer.control.admission.caller_limits_core import refuse_proxy_headers
from zlayer.control.admission.outside_names_core import find_outside_names, repository_of
from zlayer.errors import ConflictError, ForbiddenError
from zlayer.model.databases.postgres import SET_PASSWORD
from zlayer.model.databases.recognition import with_places_of
from zlayer.model.deployment import (
    PRODUCTION,
    AdaptiveScale,
    BackupPolicy,
    CommandCheck,
    Deployment,
    Endpoint,
    FixedScale,
    Health,
    LogLimits,
    Reserve,
    Resources,
    Scale,
    Service,
    Stop,
    Ulimit,
)
from zlayer.model.edge.http_rules import BasicAuth
from zlayer.model.previews import NONE, PREVIEW, SEED_MARK, PreviewPolicy, is_postgres, side_host
from zlayer.model.records import DeploymentRecord
from zlayer.model.security.certificates import service_host
from zlayer.model.storage.database_logins import POSTGRES_LOGIN
from zlayer.model.storage.written_data import find_database

_IDLE_S = 900.0
_MEMORY_BYTES = 512 << 20
_MYSQL_MEMORY_BYTES = 1 << 30  # an idle MySQL 8 takes nearly 512 MiB
_CPU_WEIGHT = 20
_MAX_SHOWN = 5
_STOP_S = 60.0  # a drain of the node waits for each replica
# Priorities above those of other containers, and kernel resources that are counted by user across containers
_SHARED_ULIMITS = frozenset({"rtprio", "nice", "memlock", "msgqueue", "sigpending"})
_MORE_CONTAINERS = 5  # than production has services and parallel runs
# The image sets its password only in an empty volume. As a part of the health check, this is repeated after a kill,
# and is done before the server's clients start. The arguments are the check itself.
_SET_PASSWORD = f"""\
if [ -e "$PGDATA/{SEED_MARK}" ]; then (
{POSTGRES_LOGIN}WANTED=$(setting POSTGRES_PASSWORD) psql -Xqw -v ON_ERROR_STOP=1 -v user="$app_user" -d postgres <<'end'
\\set wanted `printf %s "$WANTED"`
{SET_PASSWORD}end
) && rm "$PGDATA/{SEED_MARK}" || exit 1; fi
exec "$@"
"""


def policy_of(base: str, production: DeploymentRecord | None) -> PreviewPolicy:
    """Return the policy for the previews of the deployment `base`. Raises ConflictError if it allows none."""
    if production is None or production.deleting or production.spec.previews is None:
        raise ConflictError(
            f"{base} has no previews yet",
            why=f"their host and limits come from the deployed revision of {base}, not from the file of a branch",
            fix=f"ship production once with `environments.{PREVIEW}` in its file: zlayer ship",
        )
    return production.spec.previews


def as_preview(
    spec: Deployment, production: Deployment, policy: PreviewPolicy, deployed: DeploymentRecord | None = None
) -> Deployment:
    """Return the spec with the scale, limits and login of a preview, and without backups. `deployed`: the preview's
    record; None: it is new."""
    data_from = _data_of(policy, deployed)
    services = {
        name: msgspec.structs.replace(
            service,
            resources=_limit_resources(service, production.services.get(name)),
            endpoints=tuple(_guard_endpoint(endpoint, policy) for endpoint in service.endpoints),
            logs=_limit_logs(service.logs, production.services.get(name)),
            stop=_limit_stop(service.stop, production.services.get(name)),
            scale=_scale_of(service),
            backup=BackupPolicy(schedule="never") if service.volumes or service.backup else None,
            standby=None,
            health=_setting_password(service.health) if data_from and is_postgres(service) else service.health,
        )
        for name, service in with_places_of(spec, production).services.items()
    }
    return msgspec.structs.replace(spec, services=services, data_from=data_from, previews=None)


def policy_warnings(written: Deployment, policy: PreviewPolicy) -> tuple[str, ...]:
    """Return a warning if the file of a branch has another policy than production. `written`: the parsed preview."""
    own = written.previews or policy
    keys = [name.removesuffix("_s") for name in own.__struct_fields__ if getattr(own, name) != getattr(policy, name)]
    why = f"only the deployed revision of {written.base} sets these"
    return (f"this file's {', '.join(keys)} in environments.{PREVIEW} had no effect: {why}",) if keys else ()


def _data_of(policy: PreviewPolicy, deployed: DeploymentRecord | None) -> str:
    if deployed is not None:
        return deployed.spec.data_from
    return "" if policy.data == NONE else policy.data


def _setting_password(health: Health) -> Health:
    argv = health.check.argv if isinstance(health.check, CommandCheck) else ("pg_isready", "-h", "127.0.0.1")
    return msgspec.structs.replace(health, check=CommandCheck(argv=("sh", "-c", _SET_PASSWORD, "sh", *argv)))


def _limit_resources(service: Service, in_production: Service | None) -> Resources:
    asked, most = service.resources, in_production.resources if in_production is not None else Resources()
    is_mysql = in_production is not None and (found := find_database(in_production)) and found.engine == "mysql"
    memory_bytes = most.memory_bytes or (_MYSQL_MEMORY_BYTES if is_mysql else _MEMORY_BYTES)
    return msgspec.structs.replace(
        asked,
        memory_bytes=min(asked.memory_bytes or memory_bytes, memory_bytes),
        cpu_millicores=min(filter(None, (asked.cpu_millicores, most.cpu_millicores)), default=None),
        pids=min(asked.pids, most.pids),
        cpu_weight=_CPU_WEIGHT,
        reserve=Reserve(),
    )


def _limit_logs(asked: LogLimits, in_production: Service | None) -> LogLimits:
    most = in_production.logs if in_production is not None else LogLimits()
    return asked if asked.max_size_bytes * asked.max_files <= most.max_size_bytes * most.max_files else most


def _limit_stop(asked: Stop, in_production: Service | None) -> Stop:
    most = in_production.stop if in_production is not None else Stop()
    grace_s, drain_s = min(asked.grace_s, max(most.grace_s, _STOP_S)), min(asked.drain_s, max(most.drain_s, _STOP_S))
    return msgspec.structs.replace(asked, grace_s=grace_s, drain_s=drain_s)


def _guard_endpoint(endpoint: Endpoint, policy: PreviewPolicy) -> Endpoint:
    if not endpoint.has_http_rules:
        return msgspec.structs.replace(endpoint, for_cluster=False, dns=None)
    return msgspec.structs.replace(
        endpoint,
        robots=endpoint.robots if "noindex" in endpoint.robots else ("noindex", *endpoint.robots),
        auth=BasicAuth(secret=policy.auth.basic) if policy.auth is not None else endpoint.auth,
        allow=policy.allow or endpoint.allow,
        dns=None,
    )


def _scale_of(service: Service) -> Scale:
    if service.rtype != "service" or service.initial_replicas == 0:
        return service.scale
    protocols = {endpoint.protocol for endpoint in service.endpoints}
    if not protocols or "udp" in protocols or not service.network.has_own:  # no request could wake it
        return FixedScale(replicas=1)
    own_idle_s = service.scale.idle_s if isinstance(service.scale, AdaptiveScale) else None
    return AdaptiveScale(min=0, max=1, idle_s=min(own_idle_s or _IDLE_S, _IDLE_S), stop_after_s=0.0)


def check_preview(
    spec: Deployment,
    records: Mapping[str, DeploymentRecord],
    api_hosts: Collection[str],
    config: Config,
    *,
    has_leftovers: bool,
) -> None:
    """Raise ForbiddenError if a preview reaches beyond itself, and ConflictError if it cannot be created.

    `records`: all deployments by key. `has_leftovers`: there are volumes or generated secrets with the preview's name.
    """
    production = records.get(spec.base.lower())
    policy = policy_of(spec.base, production)
    assert production is not None  # noqa: S101  # it has a policy
    if spec.key not in records:
        _check_new(spec, policy, records, has_leftovers=has_leftovers)
    _check_data(spec, policy, records.get(spec.key))
    _check_sum(spec, production.spec)
    others = [record.spec for key, record in records.items() if key != spec.key]
    taken = {*api_hosts, *(host for other in others for _, endpoint in _endpoints(other) for host in endpoint.hosts)}
    own = _own_hosts(spec, production.spec, policy)
    refusals = dict(_refuse_names(spec, production.spec)) | dict(_refuse_limits(spec, production.spec))
    refusals |= {where: why for why, where in refuse_proxy_headers(spec, others, config)}
    for service, endpoint in _endpoints(spec):
        if why := _refuse_endpoint(endpoint, production.spec, policy) or _refuse_hosts(
            spec, service, endpoint, own, taken
        ):
            refusals[f"services.{service}.endpoints.{endpoint.name}"] = why
    if shown := list(refusals)[:_MAX_SHOWN]:
        raise ForbiddenError(
            f"{spec.name} is a preview, and this reaches beyond it",
            where=", ".join(shown),
            why="; ".join(dict.fromkeys(refusals[where] for where in shown)),
            fix=f"remove or replace it in environments.{PREVIEW}.services; `null` removes a key",
        )


def _check_new(
    spec: Deployment, policy: PreviewPolicy, records: Mapping[str, DeploymentRecord], *, has_leftovers: bool
) -> None:
    if spec.grantee in records:
        raise ConflictError(
            f"there is a deployment {spec.grantee}",
            why=f"the previews of {spec.base} would get the secrets that are granted to it",
            fix="give that deployment another name",
        )
    if has_leftovers:
        raise ConflictError(
            f"an earlier deployment {spec.name} has left volumes or secrets",
            why="the preview would use them, and delete them at its end",
            fix="give the preview another name: zlayer ship --preview NAME",
        )
    siblings = [one for one in records.values() if one.spec.grantee == spec.grantee and not one.deleting]
    if len(siblings) >= policy.max:
        oldest = min(siblings, key=lambda record: record.updated_at)
        raise ConflictError(
            f"{spec.base} has {len(siblings)} previews, at most {policy.max} are allowed",
            fix=f"remove the oldest: zlayer down {oldest.spec.name}; or raise `max` and ship production",
        )


def _check_sum(spec: Deployment, production: Deployment) -> None:
    """Each container of a preview has a memory limit, so their number limits the sum."""
    count, most = _count_containers(spec), _count_containers(production) + _MORE_CONTAINERS
    if count > most:
        raise ForbiddenError(
            f"{spec.name} is a preview, and would run {count} containers at once",
            why=f"it may have {most}: one for each service and parallel run of production, and {_MORE_CONTAINERS} more",
            fix=f"remove services or lower `job.parallelism` in environments.{PREVIEW}.services; `null` removes a key",
        )


def _count_containers(spec: Deployment) -> int:
    return sum(1 if service.rtype == "service" else service.job.parallelism for service in spec.services.values())


def _check_data(spec: Deployment, policy: PreviewPolicy, deployed: DeploymentRecord | None) -> None:
    """A preview keeps its data when production's policy changes, so it also has to keep a login."""
    if spec.data_from != _data_of(policy, deployed):
        raise ConflictError(f"`data` of {spec.base} or the preview itself has changed meanwhile", fix="try again")
    if spec.data_from == PRODUCTION and policy.auth is None and not policy.allow:
        raise ConflictError(
            f"{spec.name} has data of production, and would show it to everyone",
            why=f"environments.{PREVIEW} of the deployed {spec.base} has neither `auth` nor `allow` by now",
            fix=f"start over without that data: zlayer down {spec.name}, then ship again",
        )


def _endpoints(spec: Deployment) -> Iterator[tuple[str, Endpoint]]:
    return ((name, endpoint) for name, service in spec.services.items() for endpoint in service.endpoints)


def _refuse_names(spec: Deployment, production: Deployment) -> Iterator[tuple[str, str]]:
    """Yield place and reason for everything of nodes and of other deployments."""
    certificates = {name.name for name, _ in find_outside_names(production) if name.kind == "certificate"}
    has_http3 = any(endpoint.http3 for _, endpoint in _endpoints(production))
    for name, where in find_outside_names(spec):
        match name.kind:
            case "image" | "dns" | "login":  # checked by the caller's limits, with the endpoints, and below
                pass
            case "certificate":
                if name.name not in certificates:
                    yield where, f"production does not use the certificate {name.name}"
            case "service":
                if name.name.partition(".")[2].lower() != spec.key:
                    yield where, f"it cannot reach {name.name}"
            case "http3":
                if not has_http3:
                    yield where, "production does not use HTTP/3"
            case "provider":
                yield where, f"it cannot use the identity provider {name.name}"
            case "variable":
                yield where, f"it gets no variable of the node, such as {name.name}"
            case "node":
                yield where, f"it cannot keep other services from a node by `mode: {name.name}`"
            case "machine":
                yield where, f"it gets nothing of the node, such as {name.name}"
    logins = {(one.image.pull_secret, repository_of(one.image.name)) for one in production.services.values()}
    for service in spec.services.values():
        at, login = f"services.{service.name}", service.image.pull_secret
        if login is not None and (login, repository_of(service.image.name)) not in logins:
            yield f"{at}.image.pull_secret", f"production does not pull this image with {login}"
        for host in service.extra_hosts:
            if host.deployment not in ("", spec.key):
                yield f"{at}.extra_hosts", f"it cannot reach the services of {host.deployment}"


def _refuse_limits(spec: Deployment, production: Deployment) -> Iterator[tuple[str, str]]:
    """Yield place and reason for each limit that would let a preview take what the node's other containers need."""
    for service in spec.services.values():
        allowed = production.services[service.name].ulimits if service.name in production.services else {}
        for name in filter(_SHARED_ULIMITS.__contains__, service.ulimits):
            if _height(service.ulimits[name]) > _height(allowed.get(name)):
                yield f"services.{service.name}.ulimits.{name}", f"production's {service.name} has no such `{name}`"


def _height(limit: Ulimit | None) -> float:
    return 0 if limit is None else math.inf if limit.hard < 0 else limit.hard


def _refuse_endpoint(endpoint: Endpoint, production: Deployment, policy: PreviewPolicy) -> str:
    if endpoint.is_public and not endpoint.has_http_rules:
        return "only endpoints whose requests the proxy reads can be public"
    ports = {(one.listen, one.listen_address) for _, one in _endpoints(production) if one.has_http_rules}
    if endpoint.is_public and (endpoint.listen, endpoint.listen_address) not in {(None, ""), *ports}:
        return f"production does not listen on port {endpoint.listen}"
    if endpoint.tls == "on_demand" and all(one.tls != "on_demand" for _, one in _endpoints(production)):
        return "production orders no certificates on demand, and the authority limits their number"
    if _guard_endpoint(endpoint, policy) != endpoint:
        return "production requires another `auth` or `allow` by now"
    return ""


def _own_hosts(spec: Deployment, production: Deployment, policy: PreviewPolicy) -> frozenset[str]:
    """Return the hosts that the names of services and endpoints give a preview. Others may be those of a branch."""
    own = spec.branch + policy.host.removeprefix("*")
    endpoints = (*_endpoints(spec), *_endpoints(production))
    names = (name for service, endpoint in endpoints for name in (service, f"{service}-{endpoint.name}"))
    return frozenset({own, *(side_host(name, own) for name in names)} if policy.host else ())


def _refuse_hosts(
    spec: Deployment, service: str, endpoint: Endpoint, own: Collection[str], taken: Collection[str]
) -> str:
    if endpoint.is_public and not (own and endpoint.hosts):
        return f"the revision of production has no environments.{PREVIEW}.host"
    for host in endpoint.hosts:
        if host.removeprefix("*.") not in own and (endpoint.is_public or host != service_host(spec.name, service)):
            return f"it cannot have the host {host}"
        if host in taken:
            return f"{host} is in use"
    return ""
