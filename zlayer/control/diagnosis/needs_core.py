"""Finds which services of a deployment need which others, and the one at which an outage begins. Pure.

A service needs its `depends`, and the services whose addresses are in its variables and files. The addresses are
searched in the expanded texts, so those of `${URL:…}`, those that a user has typed and those of stored revisions count
alike.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import cache

from zlayer.model.deployment import Deployment, Service
from zlayer.model.security.certificates import service_host
from zlayer.model.storage.written_data import find_database

# Matches the host name in a URL (after `://` and any login), or in HOST:PORT
_HOSTS = re.compile(r"(?:://(?:[^\s/@]*@)?([a-z0-9][a-z0-9.-]*))|(?<![\w./@:-])([a-z][a-z0-9.-]*):\d{2,5}\b", re.I)
_REFERENCE = re.compile(r"\$\{[^${}]*\}")  # matches ${NAME}; a secret's name may contain a slash
_HOST_VARIABLE = re.compile(r"HOST|SERVER|ADDR", re.I)
_PROXY_NAMES = re.compile(r"\b(?:nginx|caddy|traefik|haproxy|envoy|varnish|proxy)\b")


class Needs:
    """The needs of one deployment's services. Each is computed when it is first asked for."""

    def __init__(self, spec: Deployment) -> None:
        self._spec = spec
        self._owners = dict(_list_hosts(spec))
        self.direct: Callable[[str], frozenset[str]] = cache(self._find_direct)
        self.all: Callable[[str], frozenset[str]] = cache(lambda name: _reach(name, self.direct))
        self._declared: Callable[[str], frozenset[str]] = cache(lambda name: _reach(name, self._depends))

    def find_first_down(self, name: str, down: Collection[str]) -> str:
        """Return the service among `down` that `name` needs, and that needs no other one of them; empty: there is none.

        Of two services that have each other's address, only `depends` says which one needs the other. So no service is
        its own cause, and a cause has no cause itself.
        """
        causes = [other for other in down if self._comes_before(other, name, down)]
        roots = (one for one in causes if not any(self._comes_before(other, one, down) for other in down))
        return next(roots, "")

    def behind(self, name: str) -> list[str]:
        """Return the servers to which the service forwards requests, if it is a reverse proxy such as nginx."""
        services = self._spec.services
        if not _is_reverse_proxy(services[name]):
            return []
        needs = (services[other] for other in sorted(self.direct(name)))
        return [other.name for other in needs if other.rtype == "service" and find_database(other) is None]

    def _comes_before(self, first: str, then: str, down: Collection[str]) -> bool:
        if first == then or first not in self.all(then):
            return False
        return then not in down or then not in self.all(first) or first in self._declared(then)

    def _depends(self, name: str) -> frozenset[str]:
        return frozenset(one.service for one in self._spec.services[name].depends).intersection(self._spec.services)

    def _find_direct(self, name: str) -> frozenset[str]:
        service = self._spec.services[name]
        named = {self._owners[host] for host in _find_hosts(service) if host in self._owners}
        needs = self._depends(name) | named - {name}
        if needs or not _is_reverse_proxy(service):
            return needs
        # The proxy's configuration is in its image or in a mounted folder
        servers = (other for other in self._spec.services.values() if other.endpoints or other.like_docker)
        return frozenset(other.name for other in servers if other.rtype == "service" and not _is_public(other))


def _reach(name: str, step: Callable[[str], Iterable[str]]) -> frozenset[str]:
    reached: set[str] = set()
    waiting = [name]
    while waiting:
        new = set(step(waiting.pop())) - reached
        reached |= new
        waiting += new
    return frozenset(reached)


def _list_hosts(spec: Deployment) -> Iterator[tuple[str, str]]:
    """Yield each host that leads to exactly one service, with that service."""
    public: dict[str, set[str]] = {}
    for name, service in spec.services.items():
        if service.rtype == "service":
            yield from ((host.lower(), name) for host in (name, service_host(spec.name, name)))
        for host in (host for endpoint in service.endpoints for host in endpoint.hosts):
            public.setdefault(host.lower(), set()).add(name)
    yield from ((host, min(names)) for host, names in public.items() if len(names) == 1)


def _find_hosts(service: Service) -> Iterator[str]:
    yield from (value.lower() for name, value in service.env.items() if _HOST_VARIABLE.search(name))
    for text in (*service.env.values(), *(file.content or "" for file in service.files)):
        found = _HOSTS.findall(_REFERENCE.sub("", text))
        yield from ((after_scheme or before_port).lower() for after_scheme, before_port in found)


def _is_public(service: Service) -> bool:
    return any(endpoint.is_public for endpoint in service.endpoints)


def _is_reverse_proxy(service: Service) -> bool:
    names = f"{service.name} {service.image.name.rpartition('/')[2]}"
    return service.static is None and _is_public(service) and _PROXY_NAMES.search(names) is not None
