"""Converts the routes of a project's proxy, and the hosts that the caller names, to public endpoints."""

import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import msgspec

from zlayer.config import SpecLimits
from zlayer.convert.compose_tree import Item
from zlayer.convert.container_files import ContainerFiles
from zlayer.convert.image_ports import default_port
from zlayer.convert.merge import normalize
from zlayer.convert.mounts import Disk
from zlayer.convert.omitted_services import find_omitted
from zlayer.convert.ports import published_at
from zlayer.convert.proxies.access_rules import access_of
from zlayer.convert.proxies.caddy import filled, read_sites
from zlayer.convert.proxies.caddy_labels import CaddyLabels
from zlayer.convert.proxies.caddyfile import ImportSources
from zlayer.convert.proxies.client_filters import CLOSED, asks_for_client_certificates, withdraw_filtered_ports
from zlayer.convert.proxies.login_secrets import LoginSecrets
from zlayer.convert.proxies.nginx_proxy import NginxProxy
from zlayer.convert.proxies.routes import Route, is_below, spread_guards
from zlayer.convert.proxies.sign_in_routes import name_sign_in_hosts, with_sign_in
from zlayer.convert.proxies.traefik import Traefik
from zlayer.convert.service_draft import ServiceDraft, deployment_name
from zlayer.errors import InvalidError
from zlayer.model.edge.address_hosts import address_of
from zlayer.spec import parse, write_plain
from zlayer.spec.translate import WEB_PORTS

_OF_PROXY = re.compile(
    r"caddy(?:_[0-9]+)?(?:\.|$)|traefik\.|com\.github\.nginx-proxy\.|com\.github\.jrcs\.", re.IGNORECASE
)
_HOST = re.compile(r"(?:\*\.)?[A-Za-z0-9-]+(?:\.[A-Za-z0-9-]+)*")
_CADDY = re.compile(r"(?:^|/)caddy(?:[:@]|$)")
_HTTPS_REDIRECT = re.compile(r"return\s+30[1278]\s+https:|RewriteRule\s+\S+\s+https:|Redirect\s.*https:")
_PLAIN = re.compile(r"/|/?[A-Za-z][\w./-]*")  # a text that needs no quotes in YAML
_PART = re.compile(r'\["((?:[^"\\]|\\.)*)"\]|\.?([^.\[\]]+)')  # one segment of the path in an error message
_DROPPED = frozenset(  # fields that the endpoint can do without
    {"canonical_host", "redirects", "headers", "request_headers", "security_headers", "compress", "respond", "cors"}
    | {"error_pages"}
)
_MOST_MISTAKES = 50
_TRUST = "servers trusted_proxies"  # in a Caddyfile
_WEB = (80, 443)  # ports of the machine on which the proxy serves all hosts


def route_hosts(drafts: Sequence[ServiceDraft], disk: Disk) -> dict[str, str]:
    """Add a public endpoint for each route of the project's proxies. Return why services are left out, by old name.

    A service with a protection that zlayer has no equivalent of gets no public endpoint, and a remark names it.
    """
    for draft in drafts:
        _add_other_labels(draft, disk)
    files = {draft.old_name: ContainerFiles(draft, disk) for draft in drafts}
    proxies = (
        Traefik(drafts, files),
        NginxProxy(drafts, files),
        CaddyLabels(drafts, files),
    )
    found = [route for draft in drafts if not draft.is_job for proxy in proxies for route in proxy.routes(draft)]
    owners = {draft.old_name: draft for draft in drafts}
    secrets = LoginSecrets(drafts[0].project.name if drafts else "")
    for route in _without_gaps(found, drafts, secrets):
        owner = owners[route.upstream]
        _serve(owner, route, owner.get("labels") or owner.get("environment") or owner.compose, secrets)
    for draft in drafts:
        own = {key: value for key, value in draft.fields.pop("labels", {}).items() if not _OF_PROXY.match(key)}
        if own:
            draft.fields["labels"] = own
    left_out = add_routes(drafts, files, secrets) | find_omitted([*drafts], files, has_hosts=bool(found))
    for name in left_out:  # remarks on services that are left out are not shown
        lost = [one.text.partition(CLOSED)[0] for one in owners[name].remarks if CLOSED in one.text]
        left_out[name] += f"; its routes to other machines are missing: {', '.join(lost)}" if lost else ""
    for draft in drafts:
        if draft.auth_port:
            _open_for_proxy(draft)
        if draft.old_name not in left_out:
            withdraw_filtered_ports(draft, files[draft.old_name])
    return left_out


def _without_gaps(routes: Iterable[Route], drafts: Iterable[ServiceDraft], secrets: LoginSecrets) -> list[Route]:
    """Return the routes with guards where zlayer would not protect the same requests."""
    known, routes = [*drafts], name_sign_in_hosts([*routes])
    checked = [_check_rules(_find_auth_service(secrets.add(route), known, routes)) for route in routes]
    return [*spread_guards(checked, {draft.old_name: _program(draft) for draft in known})]


def _find_auth_service(route: Route, drafts: Sequence[ServiceDraft], routes: Sequence[Route]) -> Route:
    """Replace the address of an auth service, NAME:PORT, by its name in zlayer. `routes`: the proxy may also have asked
    it at its public host."""
    auth = route.options.get("auth", {})
    name, colon, port = auth.get("forward", "").partition(":")
    if not colon:
        return route
    draft = next((one for one in drafts if name in one.aliases), None)
    public = _find_route(routes, name, auth["path"])
    public = None if public is not None and public.strip_prefix else public
    if draft is None and public is not None:
        draft = next(one for one in drafts if one.old_name == public.upstream)
        port = str(public.port or _only_port(draft) or default_port(draft) or _WEB[0])
    if draft is None or draft.auth_port not in (0, int(port)):
        service = "SERVICE" if "." in name else name
        fix = f"`auth: {{forward: {service}.DEPLOYMENT, path: {auth['path']}}}` lets the endpoint ask it"
        guard = f"its auth service {name}:{port} is not in this project; {fix}"
        options = {key: value for key, value in route.options.items() if key != "auth"}
        return msgspec.structs.replace(route, options=options, guards=(*route.guards, guard))
    draft.auth_port = int(port)
    auth = {**auth, "forward": f"{draft.name}.{deployment_name(draft.project.name)}"}
    return with_sign_in(msgspec.structs.replace(route, options={**route.options, "auth": auth}), draft, routes)


def _find_route(routes: Iterable[Route], host: str, target: str) -> Route | None:
    """Return the route for a path, which may have a query, at this host."""
    matching = [one for one in routes if host in one.hosts and is_below(target.partition("?")[0], one.path)]
    return max(matching, key=lambda one: len(one.path), default=None)


def _open_for_proxy(draft: ServiceDraft) -> None:
    """Make the port of an auth service its first http endpoint, which the proxy asks."""
    endpoints = draft.fields.get("endpoints", [])
    others = [one for one in endpoints if one["port"] != draft.auth_port or "expose" in one]
    found = {"name": f"http-{draft.auth_port}", "protocol": "http", "port": draft.auth_port}
    draft.set_field("endpoints", [found, *others], draft.compose)


def _check_rules(route: Route) -> Route:
    """Check the fields that follow from the old proxy's settings, because an endpoint with a mistake is left out.

    Values that the file parser refuses become losses. If that is a protection, the route gets a guard instead: an open
    endpoint could get its requests.
    """
    for _ in range(_MOST_MISTAKES):
        mistake = _find_mistake(route) if route.options else None
        field, key = mistake.fields if mistake is not None else ("", "")
        if mistake is None or (field not in _DROPPED and not access_of(route.options)):
            return route
        if field not in _DROPPED:
            return msgspec.structs.replace(route, guards=(*route.guards, mistake.text))
        options = {**route.options}
        value = options.pop(field)
        if isinstance(value, dict) and key in value and len(value) > 1:
            options[field] = {name: one for name, one in value.items() if name != key}
        lost = f"{field} {key}".strip()
        route = msgspec.structs.replace(route, options=options, losses=(*route.losses, f"{lost}: {mistake.text}"))
    return msgspec.structs.replace(route, guards=(*route.guards, "its settings have too many mistakes"))


class _Mistake(msgspec.Struct, frozen=True):
    text: str
    fields: tuple[str, str]  # the endpoint's field, and the key in it


def _find_mistake(route: Route) -> _Mistake | None:
    kind = "https" if route.is_safe else "http"
    endpoint = {"name": "web", "protocol": kind, "port": 80, **_request_fields(route), "expose": "public"}
    service = {"image": {"name": "web"}, "endpoints": [endpoint]}
    text = write_plain({"version": "v1", "deployment": "check", "services": {"web": service}}, is_short=True)
    errors = parse(text, source="file", limits=SpecLimits(), folder="/").errors
    if not errors:
        return None
    place = errors[0].path.partition("endpoints[0]")[2]
    first, second, *_ = [*(quoted or plain for quoted, plain in _PART.findall(place)), "", ""]
    return _Mistake(errors[0].text, (first, second))


def _request_fields(route: Route) -> dict[str, Any]:
    """Return the fields of an endpoint that select requests and say what the proxy does with them."""
    found: dict[str, Any] = {}
    if route.hosts:
        found["host"] = route.hosts[0] if len(route.hosts) == 1 else list(route.hosts)
    if route.path:
        found |= {"path": route.path} | ({"strip_prefix": True} if route.strip_prefix else {})
    if route.hidden:
        found["hidden"] = list(route.hidden)
    return found | {**route.options}


def _program(draft: ServiceDraft) -> object:
    """Return the image or build of a service, which is equal for two services that run the same program."""
    build = draft.get("build")
    return str(build.plain) if build is not None else draft.fields["image"]["name"]


def _add_other_labels(draft: ServiceDraft, disk: Disk) -> None:
    """Add the labels of `deploy` and `label_file`. Those below `labels` have priority."""
    labels: dict[str, str] = {}
    file = draft.get("label_file")
    for item in file.items if file else ():
        raw = disk.read(draft.project.path(item.text, item))
        if raw is None:
            draft.add_remark(item, "label_file", f"{item.text} was left out: there is no such file")
        else:
            lines = [line.strip() for line in raw.decode("utf-8-sig", "replace").splitlines()]
            pairs = [line.partition("=") for line in lines if line and not line.startswith("#")]
            labels |= {name.strip(): value.strip().strip("\"'") for name, _, value in pairs}
    deploy = draft.get("deploy")
    own = normalize(deploy).map.get("labels") if deploy else None
    labels |= {name: one.text for name, one in own.map.items()} if own else {}
    if labels:
        item = draft.get("labels") or file or own or draft.compose
        draft.set_field("labels", labels | draft.fields.get("labels", {}), item)


def _remove_inner_endpoint(draft: ServiceDraft, port: int) -> None:
    """Remove what `expose` made for a port that gets a host: connections of containers would delay each update."""
    endpoints = draft.fields.get("endpoints", ())
    draft.fields["endpoints"] = [one for one in endpoints if one["port"] != port or "expose" in one]


def add_routes(
    drafts: Sequence[ServiceDraft], files: Mapping[str, ContainerFiles], secrets: LoginSecrets
) -> dict[str, str]:
    """Add endpoints for the routes of a Caddyfile, and return why Caddy is left out.

    Caddy stays if zlayer has no equivalent of some directive, such as `basic_auth`.
    """
    found: dict[str, str] = {}
    for draft in drafts:
        text = next((file["content"] for file in draft.fields.get("files", ()) if _is_caddyfile(file)), "")
        mounted = next((target for target in draft.mounted if target.endswith("Caddyfile")), "/etc/caddy/Caddyfile")
        text = text or files[draft.old_name].read(mounted) or ""
        if not text or _CADDY.search(files[draft.old_name].image) is None:
            continue
        sites = read_sites(text, draft.fields.get("env", {}), _sources(draft, files[draft.old_name]))
        others = [other for site in sites for other in site.others]
        routes: list[Route] = []
        for route in (route for site in sites for route in site.routes):
            port = int(route.listen or _WEB[route.is_safe])
            owner = next((one for one in drafts if route.upstream in one.aliases), None)
            listen = published_at(draft, port)
            if listen is None or owner is None:
                others.append(f"port {port}" if listen is None else f"reverse_proxy {route.upstream}")
            else:
                routes.append(msgspec.structs.replace(route, upstream=owner.old_name, listen=listen))
        routes = _without_gaps(routes, drafts, secrets)
        others += [guard for route in routes for guard in route.guards]
        if _TRUST in others and not any({"allow", "deny"} & {*route.options} for route in routes):
            others.remove(_TRUST)  # without an address filter, it only changes what the containers read
            remark = "if a load balancer is in front of the nodes, name it in the setting `trusted_proxy`"
            for owner in drafts:
                if any(owner.old_name == route.upstream for route in routes):
                    owner.add_remark(draft.compose, "", remark)
        if others and "reverse_proxy" in text:
            why = ", ".join(dict.fromkeys(others))
            draft.add_remark(
                draft.get("image") or draft.compose, "", f"Caddy stays, because of this in its Caddyfile: {why}"
            )
        elif not others:
            for route in routes:
                _serve(next(one for one in drafts if one.old_name == route.upstream), route, draft.compose, secrets)
            found[draft.old_name] = "left out: the node does what its Caddyfile says, and gets the certificates"
    return found


def _is_caddyfile(file: Mapping[str, Any]) -> bool:
    return "content" in file and file["target"].endswith("Caddyfile")


def _sources(draft: ServiceDraft, container: ContainerFiles) -> ImportSources:
    env = draft.fields.get("env", {})

    def read(path: str) -> str | None:
        text = container.read(path)
        return None if text is None else filled(text, env)

    return ImportSources(read, container.names)


def _serve(draft: ServiceDraft, route: Route, item: Item, secrets: LoginSecrets) -> None:
    """Add a public endpoint, or an internal one and a remark if a protection would be lost."""
    port = route.port or _only_port(draft) or next(iter(draft.exposed), None) or draft.auth_port or default_port(draft)
    if port is None:
        port = _WEB[0]
        draft.add_remark(item, "", "its port is unknown: the endpoint uses 80")
    kind = "https" if route.is_safe else "http"
    names = {endpoint["name"] for endpoint in draft.fields.get("endpoints", ())}
    numbered = (f"{kind}-{number}" for number in range(2, len(names) + 3))
    name = kind if kind not in names else next(one for one in numbered if one not in names)
    found: dict[str, Any] = {"name": name, "protocol": kind, "port": port}
    found |= _request_fields(route)
    if route.listen not in ("", str(_WEB[route.is_safe])):
        found["listen"] = int(route.listen) if route.listen.isdigit() else route.listen
    found["expose"] = "public"
    place = f"{', '.join(route.hosts) or 'any host'}{route.path}"
    if route.guards:
        number = sum(CLOSED in remark.text for remark in draft.remarks) + 1
        line = _in_one_line(found | {"name": f"public-{number}"})
        text = f"{place}{CLOSED}{'; '.join(route.guards)}. To publish it without that, add `- {line}` to its endpoints"
        draft.add_remark(item, "", text)
        if not any(one["port"] == port for one in draft.fields.get("endpoints", ())):
            draft.add_item("endpoints", {"name": f"http-{port}", "protocol": "http", "port": port}, item)
        return
    if route.losses:
        draft.add_remark(item, "", f"{place} is served without {', '.join(dict.fromkeys(route.losses))}")
    secrets.require(draft, route, item)
    if not any(one["port"] == port and "host" in one for one in draft.fields.get("endpoints", ())):
        _remove_inner_endpoint(draft, port)
    # Labels for two proxies, such as Traefik and nginx-proxy, may describe the same route
    if not any({**one, "name": name} == found for one in draft.fields.get("endpoints", ())):
        draft.add_item("endpoints", found, item)
    if route.is_safe:
        draft.require_setting("acme_agree_terms")


def _in_one_line(value: object) -> str:
    """Write a value as YAML in one line."""
    if isinstance(value, dict):
        return f"{{{', '.join(f'{key}: {_in_one_line(one)}' for key, one in value.items())}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_in_one_line, value))}]"
    return value if isinstance(value, str) and _PLAIN.fullmatch(value) else json.dumps(value, ensure_ascii=False)


def serve_at(drafts: Sequence[ServiceDraft], targets: Iterable[str], disk: Disk) -> tuple[str, ...]:
    """Serve services by https at these hosts: HOST, SERVICE=HOST or SERVICE:PORT=HOST. Return them with their services,
    and with ports that the project does not name. Raises InvalidError."""
    entries = []
    for text in targets:
        place, _, host = text.rpartition("=")
        name, _, port = place.partition(":")
        check_host(host)
        draft = _find_service(drafts, name, host)
        served = _find_served(draft, port, host)
        is_pinned = port or not _public(draft)
        entries.append(f"{draft.old_name}:{served['port']}={host}" if is_pinned else f"{draft.old_name}={host}")
        endpoints = draft.fields.get("endpoints", [])
        own_tls = [
            endpoint
            for endpoint in endpoints
            if endpoint.get("listen") == _WEB[1] or endpoint.get("tls") == "passthrough"
        ]
        if own_tls and asks_for_client_certificates(ContainerFiles(draft, disk)):
            # TLS passes through, because the server itself verifies client certificates
            served = {**own_tls[0], "tls": "passthrough"}
        known = served.get("host", [])
        hosts = [*([known] if isinstance(known, str) else known), host]
        found = {**served, "name": "https", "protocol": "https", "host": host if len(hosts) == 1 else hosts}
        found.pop("listen", None)
        others = [one for one in endpoints if one["name"] != served["name"] and one.get("listen") not in _WEB]
        if found.pop("canonical_host", None) is not None:  # it would redirect clients from the new host to the old one
            found |= {"name": f"host-{len(endpoints) + 1}", "host": host}
            others.append(served)
        if any(one["name"] == found["name"] for one in others):
            found["name"] = f"host-{len(endpoints) + 1}"
        draft.fields["endpoints"] = [found, *others]
        if served.get("tls") == "passthrough":
            continue
        _warn_of_redirect_loop(draft)
        draft.require_setting("acme_agree_terms")
    return tuple(entries)


def _find_served(draft: ServiceDraft, port: str, host: str) -> dict[str, Any]:
    """Return the public endpoint that gets a host, or a new one. Raises InvalidError."""
    if port and not (port.isascii() and port.isdigit() and 0 < int(port[:6]) < 1 << 16):
        raise InvalidError(f"{port[:80]!r} is not a port", where="--host", fix=f"write e.g. {draft.old_name}:80={host}")
    public = [one for one in _public(draft) if port in ("", str(one["port"]))]
    served = min(public, key=lambda one: (_browser_rank(one), one.get("listen") != _WEB[0]), default=None)
    own = [one["port"] for one in draft.fields.get("endpoints", ()) if one["protocol"] != "udp"]
    ports = [int(port)] if port else [one["port"] for one in public] or own or draft.exposed
    if served is not None and (len({*ports}) == 1 or served["port"] in WEB_PORTS or served["protocol"] != "tcp"):
        return served
    if not ports and draft.project.direct is not None and not draft.context:
        ports = [*draft.project.direct.exposed_ports(draft.fields["image"]["name"])]
    if len({*ports}) != 1:
        why = f"{draft.old_name} has " + (f"the ports {', '.join(map(str, sorted({*ports})))}" if ports else "none")
        raise InvalidError(f"the port for {host} is unclear", why=why, fix=f"write --host {draft.old_name}:PORT={host}")
    _remove_inner_endpoint(draft, ports[0])
    return {"name": "", "protocol": "https", "port": ports[0], "expose": "public"}


def check_host(text: str) -> str:
    """Return the text if it is a host name or an IP address. Raises InvalidError."""
    if not _HOST.fullmatch(text) and address_of(text) is None:
        raise InvalidError(f"{text[:80]!r} is not a host name", where="--host", fix="write e.g. www.example.com")
    return text


def _warn_of_redirect_loop(draft: ServiceDraft) -> None:
    """Add a remark if the web server redirects http to https. The node terminates TLS and sends http, so this would be
    a loop."""
    image, item = draft.get("image"), draft.get("volumes") or draft.get("configs") or draft.compose
    texts = draft.texts
    if any(_HTTPS_REDIRECT.search(text) for text in texts):
        draft.add_remark(
            item, "", "it redirects http to https: remove the redirect, because the node terminates TLS and sends http"
        )
    elif image is not None and _CADDY.search(image.text) and texts:
        text = "write `http://` before its sites: the node terminates TLS, so Caddy would redirect clients in a loop"
        draft.add_remark(item, "", text)


def _find_service(drafts: Sequence[ServiceDraft], name: str, host: str) -> ServiceDraft:
    """Return the service for a host. Web servers take precedence over others. Raises InvalidError."""
    found = [draft for draft in drafts if _public(draft) and name in ("", draft.old_name, draft.name)]
    if not found:  # a service whose protection would be lost stays closed
        named = [draft for draft in drafts if name in (draft.old_name, draft.name) and not draft.is_job]
        found = [draft for draft in named if all(CLOSED not in remark.text for remark in draft.remarks)]
    if found and not name:
        oddities = {draft.old_name: min(map(_browser_rank, _public(draft))) for draft in found}
        found = [draft for draft in found if oddities[draft.old_name] == min(oddities.values())]
    if len(found) != 1:
        names = ", ".join(draft.old_name for draft in found)
        why = (
            f"{names} have public ports"
            if found
            else f"{name} has no public port, or is no service"
            if name
            else "no service has a public port"
        )
        closed = (
            [remark.text for draft in drafts for remark in draft.remarks if CLOSED in remark.text] if not found else []
        )
        if closed:
            fix = "convert without --host first"
            raise InvalidError(f"no service can be published at {host}", why=closed[0], fix=fix)
        fix = f"write --host SERVICE={host}, with a service of the project"
        raise InvalidError(f"the service for {host} is unclear", why=why, fix=fix)
    return found[0]


def _public(draft: ServiceDraft) -> list[dict[str, Any]]:
    """Return the public endpoints except udp."""
    endpoints = draft.fields.get("endpoints", ())
    return [endpoint for endpoint in endpoints if endpoint.get("expose") == "public" and endpoint["protocol"] != "udp"]


def _browser_rank(endpoint: dict[str, Any]) -> tuple[bool, bool]:
    """Return a sort key: endpoints for browsers come first, tcp and local ones last."""
    is_local = str(endpoint.get("listen", "")).startswith(("127.", "[::1]"))
    return endpoint["protocol"] == "tcp" and endpoint["port"] not in WEB_PORTS, is_local


def _only_port(draft: ServiceDraft) -> int | None:
    ports = {endpoint["port"] for endpoint in draft.fields.get("endpoints", ())}
    return int(ports.pop()) if len(ports) == 1 else None
