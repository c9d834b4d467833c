"""Gives the services of an environment their own hosts, in place of those of production."""

import re
from collections.abc import Iterator

from zlayer.model.previews import side_host
from zlayer.model.security.certificates import service_host
from zlayer.spec.document import Mapping, Node, Sequence
from zlayer.spec.expand.nodes import child, items_of, make_node, maps_of, text_of, with_entries
from zlayer.spec.expand.references import hosts_of, is_public_http
from zlayer.spec.mistakes import Report

_WITHOUT_PROXY_HEADER = {"in": None, "both": "out", "both_v1": "out_v1"}  # only public endpoints receive one
_URL_HOST = re.compile(r"https?://(?P<host>[^/:?#]+)", re.IGNORECASE)
# A whole host name, but not the domain of a mail address
_NAMED_HOST = re.compile(r"(?:(?<![a-z0-9.@-])|(?<=@)(?=[a-z0-9.-]{1,253}[:/]))[a-z0-9][a-z0-9.-]{0,252}")


class EnvironmentHosts:
    """Gives each public host of production its counterpart in an environment. Endpoints that share a host still do.

    A counterpart differs from the environment's host in its first label only, so one wildcard certificate covers all.
    """

    def __init__(self, app: str, deployment: str, host: Node | None, services: Node) -> None:
        self.app = app
        self.deployment = deployment
        self.missing = ""  # the first service that needs the environment's host, if there is none
        self._host = text_of(host).lower() or "environment.invalid"
        self._index = host.index if host is not None else None
        self._counterparts: dict[str, str] = {}  # "": of endpoints without a host
        self._first: dict[str, str] = {}  # by service
        for key, service in maps_of(services).items():
            for endpoint in filter(is_public_http, items_of(service, "endpoints")):
                self._assign(key, endpoint)
        self.of_production = frozenset(self._counterparts) - {""}

    def replace(self, service: str, endpoint: Mapping, *, is_override: bool) -> Mapping:
        """Return a public endpoint with its host in the environment. Hosts that only the environment has stay."""
        hosts = hosts_of(endpoint)
        if is_override and hosts and self._counterparts.keys().isdisjoint(hosts):
            return endpoint
        host = self._first[service] if is_override and not hosts and service in self._first else None
        host = host or self._assign(service, endpoint)
        self.missing = self.missing or (service if self._index is None else "")
        node = make_node(host, endpoint.index if self._index is None else self._index)
        return with_entries(endpoint, {"host": node, "canonical_host": None}, endpoint.index)

    def replace_in_urls(self, node: Node) -> Node:
        """Return the value of `cors` or `redirects` with the counterparts of production's hosts."""
        if isinstance(node, Mapping):
            values = {key: self.replace_in_urls(value) for key, (_, value) in node.entries.items()}
            return with_entries(node, values, node.index)
        if isinstance(node, Sequence):  # several hosts may have one counterpart
            items = map(self.replace_in_urls, node.items)
            return make_node([*{text_of(item) or id(item): item for item in items}.values()], node.index)
        found = _URL_HOST.match(text_of(node))
        if found is None or found["host"].lower() not in self.of_production:
            return node
        text = text_of(node)
        return make_node(
            text[: found.start("host")] + self._counterparts[found["host"].lower()] + text[found.end() :], node.index
        )

    def check_variables(
        self, name: str, service: Mapping, override: Node | None, environment: str, report: Report, *, is_deployed: bool
    ) -> None:
        """Report each variable that leads from the environment to production, unless the environment writes it.

        An address is an error when this environment is deployed. A name alone may be only a label or an allowed host.
        """
        env = child(service, "env")
        for variable, (_, value) in env.entries.items() if isinstance(env, Mapping) else ():
            for host in () if child(override, "env", variable) else _NAMED_HOST.findall(text_of(value).lower()):
                other = host.partition(".")[0]
                is_internal = host == service_host(self.app, other)
                if is_internal or host in self.of_production:
                    fix = f"write `{other}`" if is_internal else "write `${URL:SERVICE}` or `${HOST:SERVICE}`"
                    text = f"{host} is a host of production, and environments keep it"
                    path = ("environments", environment, "services", name, "env", variable)
                    is_address = is_internal or f"://{host}" in text_of(value).lower()
                    add = report.error if is_deployed and is_address else report.warn
                    add(value.index, path, text, f"{fix}, or override the variable")
                    break

    def _assign(self, service: str, endpoint: Node) -> str:
        hosts = hosts_of(endpoint) or [""]
        counterpart = next((self._counterparts[host] for host in hosts if host in self._counterparts), "")
        if not counterpart:
            label = f"{service}-{text_of(endpoint, 'name')}" if service in self._first else service
            counterpart = side_host(label, self._host) if self._counterparts else self._host
            counterpart = f"*.{counterpart}" if all(host.startswith("*.") for host in hosts) else counterpart
        for host in hosts:
            self._counterparts.setdefault(host, counterpart)
        self._first.setdefault(service, counterpart)
        return counterpart


def separate_service(name: str, service: Mapping, override: Node | None, hosts: EnvironmentHosts) -> Mapping:
    """Return the service without what only production may have, unless the environment asks for it."""
    values: dict[str, object] = {} if child(override, "standby") else {"standby": None}
    if isinstance(child(service, "endpoints"), Sequence):
        values["endpoints"] = [*_endpoints(name, service, hosts, is_override=bool(child(override, "endpoints")))]
    return with_entries(service, values, service.index)


def _endpoints(name: str, service: Mapping, hosts: EnvironmentHosts, *, is_override: bool) -> Iterator[Node]:
    own_name = service_host(hosts.app, name)
    for endpoint in items_of(service, "endpoints"):
        if not isinstance(endpoint, Mapping):
            yield endpoint
            continue
        values: dict[str, object] = {}
        auth, (asked, _, owner) = child(endpoint, "auth"), text_of(endpoint, "auth", "forward").partition(".")
        if isinstance(auth, Mapping) and owner.lower() == hosts.app.lower():
            values["auth"] = with_entries(auth, {"forward": f"{asked}.{hosts.deployment}"}, auth.index)
        if is_public_http(endpoint):
            rules = {key: child(endpoint, key) for key in ("cors", "redirects") if not is_override}
            values |= {key: hosts.replace_in_urls(rule) for key, rule in rules.items() if rule is not None}
            yield hosts.replace(name, with_entries(endpoint, values, endpoint.index), is_override=is_override)
            continue
        if own_name in (names := hosts_of(endpoint)):
            values["host"] = [service_host(hosts.deployment, name) if host == own_name else host for host in names]
        if text_of(endpoint, "expose") == "public" and not is_override:  # production has the port
            header = text_of(endpoint, "proxy_protocol")
            values |= {"expose": None, "listen": None}
            values |= {"proxy_protocol": _WITHOUT_PROXY_HEADER[header]} if header in _WITHOUT_PROXY_HEADER else {}
        yield with_entries(endpoint, values, endpoint.index)
