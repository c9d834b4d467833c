"""Keeps the hosts and the port of a running deployment in a deployment file that `zlayer ship` writes again."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from zlayer.cli.ship.addresses.address_site import ENDPOINT
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment, Endpoint, Service
from zlayer.model.edge.address_hosts import address_of


def find_kept_site(deployed: Deployed) -> Endpoint | None:
    """Return the endpoint whose hosts a single app keeps. That of the whole site is preferred to one for a path."""
    named = (one for service in _list_running(deployed).values() for one in _list_named(service))
    return min(named, key=lambda one: (_has_path(one), one.protocol != "https"), default=None)


def list_compose_hosts(deployed: Deployed, converted: Deployment | None) -> Iterator[str]:
    """Yield the running hosts as values of `--host`. A service with hosts from its labels or proxy follows those.
    `converted`: the project without `--host`; None: it has mistakes."""
    services = converted.services if converted is not None else {}
    taken = _list_hosts(services)
    for name, old in _list_running(deployed).items():
        new = services.get(name)
        if new is None or _list_named(new):
            continue
        published = {one.port for one in new.endpoints if one.expose == "public"}
        has_new_port = bool(published - {one.port for one in old.endpoints})
        for endpoint in (one for one in _list_named(old) if one.protocol == "https" and not _has_path(one)):
            place = name if has_new_port and endpoint.port not in published else f"{name}:{endpoint.port}"
            yield from (f"{place}={host}" for host in endpoint.hosts if host not in taken)


def has_hosts(deployed: Deployed) -> bool:
    """Return whether the deployment runs with a host that a user has chosen."""
    return bool(_list_hosts(_list_running(deployed)))


def choose_port(reading: Reading, deployed: Deployed, stated: list[int]) -> int:
    """Return the port of the app's server: that of `--port`, else the running one, unless the project now states
    others. `stated`: by `EXPOSE`, or by the app's code. Raises ZlayerError."""
    servers = (service for service in _list_running(deployed).values() if service.static is None)
    running = next((one.port for service in servers for one in service.endpoints if _is_public_site(one)), 0)
    origins = deployed.view.origins
    if running and (running in stated or (origins is not None and origins.stated_ports == tuple(stated))):
        return reading.find_port([running])
    if running and not stated:
        with suppress(InvalidError):  # the base image exposes no port either
            return reading.find_port([])
        return running
    return reading.find_port(stated)


def describe_hosts(source: Source, *, is_given: bool) -> Iterator[str]:
    """Yield lines about the running hosts that a new file keeps or lacks. `is_given`: the user has named hosts."""
    before = _list_hosts(_list_running(source.deployed)) if source.deployed is not None else []
    if not before or (spec := source.parsed.deployment) is None:
        return
    after = {host for service in spec.services.values() for one in service.endpoints for host in one.hosts}
    if not is_given:
        yield from (f"kept      the host {host}" for host in before if host in after)
    if dropped := ", ".join(host for host in before if host not in after):
        yield f"warning: {spec.name} no longer answers at {dropped}. To prevent that, ship the {FILE} that names it"


def check_access_rules(source: Source) -> None:
    """Raise InvalidError if a new file would publish what a running endpoint's login or address filter protects."""
    running = _list_running(source.deployed) if source.deployed is not None else {}
    if (spec := source.parsed.deployment) is None:
        return
    for name in sorted(running.keys() & spec.services.keys()):
        public = [one for one in spec.services[name].endpoints if one.is_public]
        if public and any(map(_is_restricted, running[name].endpoints)) and not any(map(_is_restricted, public)):
            raise InvalidError(
                f"{spec.name}/{name} has a login or another access rule, which a new {FILE} would lack",
                why=f"this folder has no {FILE}; nothing was deployed",
                fix=f"get the {FILE} that has these rules, or write it: zlayer describe {spec.name} -o yaml",
            )


def _is_restricted(endpoint: Endpoint) -> bool:
    return endpoint.is_guarded or bool(endpoint.hidden)


def _list_running(deployed: Deployed) -> dict[str, Service]:
    spec = Source(Path(FILE), deployed.view.spec).parsed.deployment if deployed.is_running else None
    return {} if spec is None else dict(spec.services)


def _list_hosts(services: Mapping[str, Service]) -> list[str]:
    return [*dict.fromkeys(host for service in services.values() for one in _list_named(service) for host in one.hosts)]


def _list_named(service: Service) -> list[Endpoint]:
    """Return the public endpoints with hosts, except those that `ship` adds for the server's own address."""
    is_at_address = any(one.name.startswith(ENDPOINT) for one in service.endpoints)
    named = (one for one in service.endpoints if _is_public_site(one) and one.hosts)
    return [one for one in named if address_of(one.hosts[0]) is None or (one.protocol == "https" and not is_at_address)]


def _is_public_site(endpoint: Endpoint) -> bool:
    return endpoint.expose == "public" and endpoint.protocol in ("http", "https")


def _has_path(endpoint: Endpoint) -> bool:
    return endpoint.path != "/"
