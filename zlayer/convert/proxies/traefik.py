"""Finds the routes of Traefik in the labels of services and in Traefik's own configuration.

Sources: Traefik's pkg/provider/docker, pkg/provider/configuration.go and pkg/config.
"""

import itertools
import math
import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec

from zlayer.convert.container_files import ContainerFiles
from zlayer.convert.ports import published_at
from zlayer.convert.proxies.error_pages import find_served_pages
from zlayer.convert.proxies.proxy_settings import (
    Settings,
    child_names,
    is_true,
    list_values,
    read_arguments,
    read_pairs,
    read_settings,
    subtree,
)
from zlayer.convert.proxies.redirect_patterns import convert_redirect
from zlayer.convert.proxies.routes import Route, is_below
from zlayer.convert.proxies.traefik_headers import HSTS
from zlayer.convert.proxies.traefik_labels import traefik_labels
from zlayer.convert.proxies.traefik_middlewares import Effects, Pattern, apply_middlewares, merge_definitions
from zlayer.convert.proxies.traefik_rules import Alternative, Match, RuleError, parse_first_version, parse_rule
from zlayer.convert.service_draft import ServiceDraft

_HTTP, _HTTPS = 80, 443
_PUBLIC = re.compile(r"web|http|https|websecure|.*secure.*|public|external|default|.*(?:ssl|tls|https).*")
_SAFE = re.compile(r".*(?:secure|https|ssl|tls).*")
_HOST = re.compile(r"(?:\*\.)?[a-z0-9-]+(?:\.[a-z0-9-]+)*")
# Parts of a regular expression that match any name, such as `.+` or `[a-z]+`
_LABEL = r"(?:\[(?:\^[^\]]+|[^\]]*a-z[^\]]*)\]|\.|\\w|\\S)[+*]"
_FIRST_GUARD = re.compile(r"auth\b|whitelist|tls\.clientca")  # protections of entry points in Traefik 1
_ANY_HOST = re.compile(rf"\^?(?:{_LABEL}|\{{\w+:{_LABEL}\}})\$?")
_ANY_BELOW = re.compile(rf"\^?(?:{_LABEL}|\({_LABEL}\)|\{{\w+:{_LABEL}\}}|\{{\w+\}})(?P<rest>(?:\\?\.[\w-]+)+)\$?")
_URL = re.compile(r"(?P<scheme>https?|h2c)://(?P<host>[^/:]+)(?::(?P<port>[0-9]{1,5}))?/?")
_ENV = re.compile(r"""\{\{-?\s*env\s+["`](\w+)["`]\s*-?\}\}""")  # in files, which are Go templates
_FILES = tuple(f"{folder}/traefik.{end}" for folder in ("/etc/traefik", "") for end in ("yml", "yaml", "toml"))
# Paths that Traefik and zlayer match in the same way
_HIDDEN = re.compile(r"(?!.*//)(?!.*/\.\.?(?:/|$))/[\w./~@:+,=-]*", re.ASCII)
_EXACT = re.compile(rf"{_HIDDEN.pattern}(?<!/)", re.ASCII)
_MOST_PATHS = 64  # alternatives
_UPSTREAMS = {"http": {}, "h2c": {"upstream": "h2c"}, "https": {"upstream": "tls"}}
_CLIENT_AUTH = {"requireandverifyclientcert": "required", "verifyclientcertifgiven": "optional"}
_STICKY = re.compile(r"stickiness|sticky(?:\.cookie)?")
# Settings below `loadbalancer` that are converted, or that zlayer's proxy follows anyway
_HARMLESS_OF_BALANCER = re.compile(r"servers?\b.*|responseforwarding\..*|sticky\.cookie\.(?:secure|httponly)")
_NO_CLIENT_AUTH = ("noclientcert", "requestclientcert")


class _Entry(msgspec.Struct, frozen=True):
    """An entry point: a port of Traefik, with settings for all of its routers."""

    name: str
    listen: str | None  # the published port, see `published_at`
    is_safe: bool  # has port 443, TLS, or a name such as websecure
    has_tls: bool = False  # TLS applies to all of its routers
    redirects: bool = False  # to the entry point for https
    middlewares: tuple[str, ...] = ()
    tls_options: str = ""
    guards: tuple[str, ...] = ()


class Traefik:
    """The Traefik in front of the services. It may belong to another compose project."""

    def __init__(self, drafts: Sequence[ServiceDraft], files: Mapping[str, ContainerFiles]) -> None:
        self._drafts = drafts
        self._containers = files
        named = [one for one in drafts if _is_traefik(files[one.old_name].image)]
        self._proxy = named[0] if named else None
        self._container = files[self._proxy.old_name] if self._proxy else None
        self._static = self._read_static()
        self._unread: list[str] = []  # paths of configuration files that cannot be read
        self._all: Settings = {}  # middlewares, TLS options and services of all containers and files
        self._owners: dict[str, ServiceDraft] = {}  # services of the project, by the names that labels give them
        for draft in drafts:
            labels = traefik_labels(draft)
            merge_definitions(self._all, labels)
            self._owners |= dict.fromkeys(child_names(subtree(labels, "http.services")), draft)
        self._files: Settings = {}
        for settings in self._dynamic_files():
            merge_definitions(self._files, settings)
        merge_definitions(self._all, self._files)
        # Whether labels define routes: else the project can keep Traefik, with its own files
        self._has_hosts = any(key.endswith(".rule") for one in drafts for key in traefik_labels(one))
        self._entries = {name: self._entry(name) for name in child_names(subtree(self._static, "entrypoints"))}

    def routes(self, draft: ServiceDraft) -> Iterator[Route]:
        """Yield the routes that the labels of a service define, and for Traefik itself those of its files."""
        labels = traefik_labels(draft)
        if draft is self._proxy:
            labels = self._files if self._has_hosts else {}  # without routes in labels, the project keeps Traefik
        elif not is_true(
            labels.get("enable") or self._of_provider("exposedbydefault") or "true"
        ) or not self._is_chosen(draft):
            return
        found = [
            route
            for name in child_names(subtree(labels, "http.routers"))
            for route in self._of_router(draft, name, subtree(labels, f"http.routers.{name}"))
        ]
        if not found and self._of_provider("defaultrule") and subtree(labels, "enable"):
            text = "Traefik's default rule defined its host: add a public endpoint with that host"
            draft.add_remark(draft.get("labels") or draft.compose, "", text)
        for name in child_names(subtree(labels, "tcp.routers")) + child_names(subtree(labels, "udp.routers")):
            text = f"Traefik's router {name} was left out: add a public endpoint with protocol tcp or udp"
            draft.add_remark(draft.get("labels") or draft.compose, "", text)
        served = {host for route, redirects in found if not redirects for host in route.hosts}
        for route, redirects in found:
            if not redirects or (
                route.hosts and served.isdisjoint(route.hosts)
            ):  # skip redirects to hosts that another route serves
                yield route

    def _is_chosen(self, draft: ServiceDraft) -> bool:
        """Return whether the labels of a service satisfy the provider's constraints."""
        constraints = self._of_provider("constraints")
        labels = read_pairs(draft.fields.get("labels", {}))
        try:
            return not constraints or any(
                all(_has_label(match, labels) for match in alternative) for alternative in parse_rule(constraints)
            )
        except (RuleError, re.error):
            return False

    def _of_router(self, draft: ServiceDraft, name: str, router: Settings) -> Iterator[tuple[Route, bool]]:
        """Yield each route of a router, and whether it only redirects from http to https."""
        rule = router.get("rule", "")
        if not rule or router.get("service", "").endswith("@internal"):
            return  # the default rule is not evaluated
        guards = [f"Traefik's configuration {place} cannot be read" for place in self._unread]
        losses: list[str] = []
        owner, port, options = self._service(draft, router, guards, losses)
        try:
            read = parse_first_version if router.get("rulesyntax") == "v1" else parse_rule
            requests = [_requests(one) for alternative in read(rule) for one in _single_paths(alternative)]
        except RuleError as exc:
            requests = [_Requests(())]
            guards.append(f"the rule of {name} is not valid: {exc}")
        guards += [guard for request in requests for guard in request.guards]
        unmatched = tuple(dict.fromkeys(text for request in requests for text in request.unmatched))
        priority = router.get("priority", "")
        for entry in self._entries_of(router):
            effects = apply_middlewares([*entry.middlewares, *list_values(router, "middlewares")], self._all)
            redirects = not entry.is_safe and (effects.redirects or entry.redirects)
            if redirects:
                entry = self._safe_entry()  # noqa: PLW2901  # where the redirect leads
                effects = apply_middlewares([*entry.middlewares, *list_values(router, "middlewares")], self._all)
            self._add_error_pages(effects)
            own = [*guards, *entry.guards, *effects.guards]
            if entry.listen is None:
                own.append(f"its entry point {entry.name} was not published")
            if entry.is_safe:
                self._add_tls(router.get("tls.options") or entry.tls_options, effects, own)
            else:
                effects.options.pop("tls_options", None)
                effects.options.get("headers", {}).pop(HSTS, None)
            guards_of_rule = [f"zlayer cannot match {text}" for text in unmatched]
            for request in _merge(requests):
                route = Route(
                    hosts=request.hosts,
                    upstream=owner.old_name,
                    port=port,
                    path=request.path,
                    start=request.start,
                    hidden=request.hidden,
                    is_safe=entry.is_safe,
                    listen=entry.listen or "",
                    options=options | effects.options,
                    guards=tuple(dict.fromkeys([*own, *guards_of_rule])),
                    unmatched=() if own else unmatched,
                    losses=(*losses, *effects.losses),
                    users=effects.users,
                    priority=int(priority) if priority.isdigit() and int(priority) else len(rule),
                )
                yield _redirected(_stripped(route, effects.stripped), effects.patterns), redirects

    def _service(
        self, draft: ServiceDraft, router: Settings, guards: list[str], losses: list[str]
    ) -> tuple[ServiceDraft, int, dict[str, Any]]:
        """Return the service that a router leads to, its port (0: unknown), and endpoint fields."""
        labels = traefik_labels(draft)
        own = child_names(subtree(labels, "http.services"))
        name = router.get("service", "").partition("@")[0].lower() or "".join(own[:1])
        service = subtree(labels if name in own else self._all, f"http.services.{name}")
        owner = draft if name in own else self._owners.get(name, draft)
        number = service.get("loadbalancer.server.port", "")
        scheme = service.get("loadbalancer.server.scheme", "").lower() or "http"
        address = service.get("loadbalancer.server.url") or service.get("loadbalancer.servers[0].url", "")
        if (url := _URL.fullmatch(address)) is not None:
            scheme, number = url["scheme"], url["port"] or str(_HTTPS if url["scheme"] == "https" else _HTTP)
            owner = next((other for other in self._drafts if url["host"] in other.aliases), draft)
        if not router.get("service") and len(own) > 1:
            guards.append(f"it names none of the services {' '.join(own)}")
        is_usual = name in ("", f"{draft.old_name}-{draft.project.name}".lower())
        if not service and not is_usual:
            guards.append(f"its service {name} is defined elsewhere")
        elif (
            scheme not in _UPSTREAMS
            or "loadbalancer.servers[1].url" in service
            or (address and (url is None or url["host"] not in owner.aliases))
        ):
            guards.append(f"its service {name} does not lead to one service of this project")
        exposed = [one["port"] for one in owner.fields.get("endpoints", ()) if one["protocol"] != "udp"]
        port = int(number) if number.isdigit() else min(exposed, default=0)  # as Traefik does
        options: dict[str, Any] = dict(_UPSTREAMS.get(scheme, {}))
        for key, value in subtree(service, "loadbalancer").items():
            if key.startswith("stick"):  # `stickiness` in Traefik 1. Each setting of the cookie turns it on
                options |= {} if _STICKY.fullmatch(key) and value.lower() == "false" else {"sticky": True}
            if _STICKY.fullmatch(key) or _HARMLESS_OF_BALANCER.fullmatch(key):
                continue
            if key != "passhostheader" or not is_true(value):
                losses.append(f"loadbalancer.{key}")
        return owner, port, options

    def _add_error_pages(self, effects: Effects) -> None:
        """Add the pages of `errors`. Traefik also shows them in place of the app's own errors."""
        for values in effects.error_pages:
            name = values.get("service", "").partition("@")[0].lower()
            usual = {f"{one.old_name}-{one.project.name}".lower(): one for one in self._drafts}
            owner = self._owners.get(name) or usual.get(name)
            pages = find_served_pages(values, self._containers[owner.old_name] if owner else None)
            if pages:
                effects.options["error_pages"] = {**effects.options.get("error_pages", {}), **pages}
                effects.losses.append(f"the pages of {name} for errors of the app itself")
            else:
                fix = "write them to a folder as 404.html or 5xx.html, and `error_pages: FOLDER` at the endpoint"
                effects.losses.append(f"the error pages of {name} ({fix})")

    def _entries_of(self, router: Settings) -> list[_Entry]:
        """Return the entry points of a router: published before unpublished ones, https before http."""
        has_tls = any(key.split(".")[0] == "tls" and value != "false" for key, value in router.items())
        # Traefik 1 has `defaultentrypoints`
        names = list_values(router, "entrypoints") or list_values(self._static, "defaultentrypoints")
        entry_names = [name.lower() for name in names]
        found = [self._entries.get(name) or self._guess(name) for name in entry_names]
        if not entry_names:
            usual = [one for name, one in self._entries.items() if name != "traefik"]
            named = [one for one in usual if is_true(self._static.get(f"entrypoints.{one.name}.asdefault", ""))]
            found = named or usual or [self._guess("websecure" if has_tls else "web")]
            found = found if has_tls else [one for one in found if one.has_tls or not one.is_safe] or found
        found = [one for one in found if one.listen is not None] or found
        found = [one for one in found if one.is_safe] or found
        found = [one for one in found if not one.redirects] or found
        if has_tls and not found[0].is_safe:
            found = [msgspec.structs.replace(found[0], is_safe=True, listen=self._listen(_HTTPS))]
        return found

    def _safe_entry(self) -> _Entry:
        """Return the entry point for https."""
        found = [one for one in self._entries.values() if one.is_safe]
        return next((one for one in found if one.listen is not None), next(iter(found), self._guess("websecure")))

    def _guess(self, name: str) -> _Entry:
        """Return an entry point that is not configured here. Only usual names are assumed to be public."""
        is_safe = _SAFE.fullmatch(name) is not None
        is_known = not self._entries and _PUBLIC.fullmatch(name) is not None
        guards = () if is_known else (f"its entry point {name} is defined elsewhere",)
        return _Entry(name, self._listen(_HTTPS if is_safe else _HTTP), is_safe, guards=guards)

    def _listen(self, port: int) -> str | None:
        return str(port) if self._proxy is None else published_at(self._proxy, port)

    def _entry(self, name: str) -> _Entry:
        own = subtree(self._static, f"entrypoints.{name}")
        address, _, port = own.get("address", "").partition("/")[0].rpartition(":")
        number = int(port) if port.isdigit() else 0
        listen = self._listen(number)
        if listen == port and address not in ("", "0.0.0.0", "[::]"):  # noqa: S104  # compared, not bound
            listen = f"{address}:{port}"  # Traefik uses the host's network
        has_tls = any(key.startswith("http.tls") and value != "false" for key, value in own.items())
        return _Entry(
            name=name,
            listen=listen,
            is_safe=has_tls or number == _HTTPS or _SAFE.fullmatch(name) is not None,
            has_tls=has_tls,
            redirects=any(key.startswith(("http.redirections", "redirect")) for key in own),
            middlewares=tuple(list_values(own, "http.middlewares")),
            tls_options=own.get("http.tls.options", ""),
            guards=tuple(f"zlayer has no equivalent of {name}.{key}" for key in own if _FIRST_GUARD.match(key)),
        )

    def _of_provider(self, key: str) -> str:
        """Return a setting of the provider that reads labels."""
        found = [self._static.get(f"{place}.{key}", "") for place in ("providers.docker", "providers.swarm", "docker")]
        return next((one for one in found if one), "")

    def _add_tls(self, name: str, effects: Effects, guards: list[str]) -> None:
        """Add `tls_options` for client certificates and the minimum version."""
        options = subtree(self._all, f"tls.options.{(name or 'default').partition('@')[0].lower()}")
        if not options:
            if name and name != "default":
                guards.append(f"the TLS options {name} are defined elsewhere")
            return
        found: dict[str, object] = {}
        if options.get("minversion", "").lower() == "versiontls13":
            found["min_version"] = "1.3"
        files = list_values(options, "clientauth.cafiles")
        kind = options.get("clientauth.clientauthtype", "").lower() or (
            "requireandverifyclientcert" if files else "noclientcert"
        )
        if kind not in _NO_CLIENT_AUTH:
            texts = [
                file if "BEGIN" in file else (self._container.read(file) if self._container else None) for file in files
            ]
            if kind not in _CLIENT_AUTH or not texts or None in texts:
                guards.append(f"the TLS options {name or 'default'} require client certificates")
            else:
                found |= {"client_auth": _CLIENT_AUTH[kind], "client_ca": "".join(text or "" for text in texts)}
        if found:
            effects.options["tls_options"] = effects.options.get("tls_options", {}) | found

    def _read_static(self) -> Settings:
        """Return the static configuration: arguments, variables and a file."""
        if self._proxy is None or self._container is None:
            return {}
        found = read_pairs(self._proxy.fields.get("env", {}), "traefik_")
        found = {key.replace("_", "."): value for key, value in found.items()}
        arguments = read_arguments(_words(self._proxy))
        for path in (arguments.get("configfile", ""), *_FILES):
            text = self._container.read(path) if path else None
            found |= (read_settings(text, path) or {}) if text is not None else {}
        return found | arguments

    def _dynamic_files(self) -> Iterator[Settings]:
        """Yield the configuration files of the file provider."""
        if self._container is None:
            return
        folder = self._static.get("providers.file.directory", "")
        paths = [posixpath.join(folder, name) for name in self._container.names(folder)] if folder else []
        paths += [path for path in [self._static.get("providers.file.filename", "")] if path]
        if folder and not paths:
            self._unread.append(folder)
        env = self._proxy.fields.get("env", {}) if self._proxy is not None else {}
        for path in paths:
            if path.endswith((".yml", ".yaml", ".toml")):
                text = self._container.read(path)
                filled = None if text is None else _ENV.sub(lambda match: env.get(match[1], match[0]), text)
                settings = None if filled is None else read_settings(filled, path)
                if settings is None:
                    lacking = _ENV.findall(filled or "")
                    self._unread.append(path + f" without the variable {' '.join(lacking)}" * bool(lacking))
                else:
                    yield settings


def _has_label(match: Match, labels: Settings) -> bool:
    """Evaluate `Label` or `LabelRegex`. Raises re.error."""
    value = labels.get(match.values[0].lower())
    is_there = value is not None and (
        re.search(match.values[-1], value) is not None if match.name == "LabelRegex" else value == match.values[-1]
    )
    return is_there is not match.is_not


class _Requests(msgspec.Struct, frozen=True):
    """The requests that one alternative of a rule matches."""

    hosts: tuple[str, ...]
    path: str = ""
    start: str = ""  # with which paths start: `path`, or with a slash at its end
    hidden: tuple[str, ...] = ()  # starts of paths that the rule excludes
    guards: tuple[str, ...] = ()
    unmatched: tuple[str, ...] = ()  # matchers without an equivalent


def _merge(requests: Iterable[_Requests]) -> Iterable[_Requests]:
    """Merge alternatives for the same hosts and path, and then hosts with the same paths. A path is hidden if each
    alternative excludes it."""
    found: dict[tuple[tuple[str, ...], str], _Requests] = {}
    for request in requests:
        key = request.hosts, request.path
        known = found.get(key, request)
        both = [text for text in request.hidden if text.startswith(known.hidden)]
        hidden = tuple(dict.fromkeys([*both, *(text for text in known.hidden if text.startswith(request.hidden))]))
        found[key] = _Requests(*key, hidden=hidden, start=min(known.start, request.start, key=len))
    hosts: dict[_Requests, dict[str, None]] = {}
    for request in found.values():
        hosts.setdefault(msgspec.structs.replace(request, hosts=request.hosts[:0]), {}).update(
            dict.fromkeys(request.hosts or ("",))
        )
    return [
        msgspec.structs.replace(request, hosts=() if "" in names else tuple(names)) for request, names in hosts.items()
    ]


def _single_paths(alternative: Alternative) -> Iterable[Alternative]:
    """Split matchers with several paths, of which one must match, into alternatives."""
    choices = [
        [msgspec.structs.replace(match, values=(value,)) for value in match.values]
        if match.name in ("Path", "PathPrefix") and not match.is_not
        else [match]
        for match in alternative
    ]
    return itertools.product(*choices) if math.prod(map(len, choices)) <= _MOST_PATHS else [alternative]


def _is_exact(match: Match) -> bool:
    """Return whether the matcher names one path that an endpoint can serve alone."""
    return not match.is_not and len(match.values) == 1 and _EXACT.fullmatch(match.values[0]) is not None


def _requests(alternative: Alternative) -> _Requests:
    hosts: tuple[str, ...] | None = None  # None: any
    start = ""
    hidden: list[str] = []
    guards: list[str] = []
    unmatched: list[str] = []
    for match in alternative:
        own = _hosts(match)
        if match.name == "HostRegexp" and not match.is_not and any(map(_ANY_HOST.fullmatch, match.values)):
            continue
        if own:
            hosts = own if hosts is None else tuple(host for host in hosts if host in own)
        elif match.name == "PathPrefix" and not match.is_not and len(match.values) == 1 and "{" not in match.values[0]:
            prefix = match.values[0]
            if prefix.startswith(start):
                start = prefix
            elif not start.startswith(prefix):
                guards.append(f"{match} never matches beside {start}")
        elif match.name == "Path" and _is_exact(match) and match.values[0].startswith(start):
            start = match.values[0]
            hidden.append(f"{start}/")  # the endpoint would also serve everything below it
        elif match.name == "PathPrefix" and match.is_not and all(map(_HIDDEN.fullmatch, match.values)):
            hidden += match.values
        else:
            unmatched.append(str(match))
    if hosts == ():
        guards.append("no host matches its whole rule")
    excluded = tuple(dict.fromkeys(hidden))
    return _Requests(hosts or (), start.rstrip("/"), start, excluded, tuple(guards), tuple(unmatched))


def _hosts(match: Match) -> tuple[str, ...]:
    """Return the hosts that a matcher allows, or nothing if zlayer cannot express them."""
    if match.is_not or match.name not in ("Host", "HostHeader", "HostRegexp"):
        return ()
    found: list[str] = []
    for value in match.values:
        host = value.lower().rstrip(".")
        if match.name == "HostRegexp":
            below_it = _ANY_BELOW.fullmatch(value)
            host = f"*{below_it['rest']}" if below_it else value.removeprefix("^").removesuffix("$")
            host = host.replace("\\", "").lower() if below_it or "\\." in host else ""
        if not _HOST.fullmatch(host) or (value[-1] == "." and "." not in host):  # `shop.${DOMAIN}` without a domain
            return ()
        found.append(host)
    return tuple(found)


def _stripped(route: Route, prefixes: Iterable[str]) -> Route:
    """Apply `stripPrefix`. zlayer can strip only the path of the endpoint."""
    matching = [
        prefix.rstrip("/") for prefix in prefixes if is_below(route.path, prefix) or is_below(prefix, route.path)
    ]
    if route.path and route.path in matching:
        return msgspec.structs.replace(route, strip_prefix=True)
    losses = [f"stripPrefix {prefix}" for prefix in matching if prefix]
    return msgspec.structs.replace(route, losses=(*route.losses, *losses))


def _redirected(route: Route, patterns: Iterable[Pattern]) -> Route:
    """Apply `redirectRegex`."""
    options, losses = {**route.options}, [*route.losses]
    for one in patterns:
        scheme = "https" if route.is_safe else "http"
        found = convert_redirect(route.hosts, scheme, one.regex, one.target, one.status)
        if found is None:
            losses.append(f"the redirect of {one.regex}")
            continue
        redirects = {**options.get("redirects", {}), **found.pop("redirects", {})}
        options |= found | ({"redirects": redirects} if redirects else {})
    return msgspec.structs.replace(route, options=options, losses=tuple(losses))


def _words(draft: ServiceDraft) -> list[str]:
    """Return the arguments of a service without interpreting characters that are special in a shell."""
    command = draft.get("command")
    if command is None or isinstance(command.value, list):
        return [item.text for item in command.items] if command else []
    try:
        return shlex.split(command.text)
    except ValueError:
        return command.text.split()


def _is_traefik(image: str) -> bool:
    return re.split(r"[:@]", image.rpartition("/")[2])[0] == "traefik"
