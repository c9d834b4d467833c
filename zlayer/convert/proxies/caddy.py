"""Finds the routes of a Caddyfile, and the directives that zlayer has no equivalent of."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from zlayer.convert.proxies.caddy_rules import Matcher, Rules, is_refusal, split_matcher
from zlayer.convert.proxies.caddyfile import CaddyfileError, ImportSources, Line, read_caddyfile
from zlayer.convert.proxies.error_pages import read_error_handlers
from zlayer.convert.proxies.routes import Route, is_below

_PLACEHOLDER = re.compile(r"\{\$(\w+)(?::([^}]*))?\}|\{env\.(\w+)\}")
_UPSTREAM = re.compile(r"(?:http://)?([A-Za-z0-9][\w.-]*)(?::([0-9]{1,5}))?")
_SITE = re.compile(r"(https?://)?((?:\*\.)?[\w-]+(?:\.[\w-]+)*)?(?::([0-9]{1,5}))?")
_HEADERS_UP = re.compile(r"header_up (?:Host|X-Real-IP|X-Forwarded-\w+) \S+")
_SILENT = frozenset(
    {"log", "log_skip", "skip_log", "log_name", "log_append", "root"}
)  # directives without an effect on requests; `root` is for `file_server`, which has no equivalent
_SILENT_OF_PROXY = frozenset(  # options that need no equivalent
    {"flush_interval", "lb_retries", "lb_try_duration", "lb_try_interval", "fail_duration", "max_fails"}
)
_SILENT_OPTIONS = frozenset(  # global options of Caddy that need no equivalent
    {"email", "acme_ca", "acme_ca_root", "acme_eab", "acme_dns", "admin", "debug", "log", "storage", "grace_period"}
    | {"local_certs", "skip_install_trust", "key_type", "cert_issuer", "persist_config", "default_sni", "order"}
    | {"ocsp_stapling", "renew_interval", "preferred_chains", "shutdown_delay", "metrics"}
)
_TRUST_OPTIONS = frozenset({"trusted_proxies", "trusted_proxies_strict", "client_ip_headers"})
_SILENT_TLS = frozenset(
    {"protocols", "ciphers", "curves", "alpn", "ca", "ca_root", "key_type", "dns", "resolvers", "eab", "issuer"}
    | {"propagation_delay", "propagation_timeout", "dns_ttl", "dns_challenge_override_domain", "reuse_private_keys"}
)
_HTTP, _HTTPS = 80, 443


class Site(msgspec.Struct, frozen=True):
    """A site's routes, whose `listen` is Caddy's own port, and its directives without an equivalent."""

    routes: tuple[Route, ...] = ()
    others: tuple[str, ...] = ()
    moved: tuple[str, ...] = ()  # hosts that are only redirected to `target`
    target: str = ""


def routes_of(text: str, env: Mapping[str, str], sources: ImportSources = ImportSources()) -> tuple[Route, ...]:
    """Return the routes of a Caddyfile, or nothing if zlayer has no equivalent of some directive."""
    sites = read_sites(text, env, sources)
    return () if any(site.others for site in sites) else tuple(route for site in sites for route in site.routes)


def read_sites(text: str, env: Mapping[str, str], sources: ImportSources = ImportSources()) -> tuple[Site, ...]:
    """Return the sites of a Caddyfile. An invalid file is one site without routes."""
    try:
        sites = [read_site(line, sources) for line in read_caddyfile(filled(text, env), sources)]
        return tuple(join_hosts(sites))
    except CaddyfileError as exc:
        return (Site(others=(str(exc),)),)


def filled(text: str, env: Mapping[str, str]) -> str:
    """Replace the placeholders of environment variables."""
    return _PLACEHOLDER.sub(lambda match: env.get(match[1] or match[3], match[2] or ""), text)


def _name_option(line: Line) -> str:
    """Return the name of a global option. `servers` may only name proxies whose X-Forwarded-For is true."""
    is_trust = {one.words[0] for one in line.inner} <= _TRUST_OPTIONS
    return "servers trusted_proxies" if line.words == ("servers",) and is_trust else line.words[0]


def read_site(site: Line, sources: ImportSources) -> Site:
    """Return the routes of a site. A block without addresses has global options."""
    if not site.words:
        return Site(others=tuple(_name_option(one) for one in site.inner if one.words[0] not in _SILENT_OPTIONS))
    addresses = [_SITE.fullmatch(word) for word in " ".join(site.words).replace(",", " ").split()]
    known = [one for one in addresses if one is not None]
    others: list[str] = [] if len(known) == len(addresses) else [f"the address {' '.join(site.words)}"]
    hosts = tuple(one[2] for one in known if one[2])
    is_safe = bool(hosts) and all(one[1] != "http://" and one[3] != str(_HTTP) for one in known)
    usual = str(_HTTPS if is_safe else _HTTP)
    ports = {one[3] or usual for one in known}
    if len(ports) > 1:
        others.append(f"the ports {' '.join(sorted(ports))} of one site")
    if hosts and (target := _target_of(site)):
        return Site((), tuple(others), hosts, target)
    options: dict[str, Any] = {}
    for line in site.inner:
        if line.words[0] == "tls":
            others += _add_tls(line, sources, options)
    pages = read_error_handlers(site, sources)
    others += ["handle_errors"] if pages is None else []
    block = _Block(title="-".join([*hosts[:1], *(ports - {usual})]))
    routes: list[Route] = []
    inner = [one for one in site.inner if one.words[0] not in ("tls", "handle_errors")]
    for found, line in _proxies(inner, block, others):
        upstream = _UPSTREAM.fullmatch(line.words[-1])
        if upstream is None:
            others.append(" ".join(line.words[:2]))
            continue
        balancing: dict[str, Any] = {}
        for one in line.inner:
            if one.words[0] == "lb_policy" and (fields := _convert_policy(one.words[1:])) is not None:
                balancing = fields
            elif one.words[0] not in _SILENT_OF_PROXY and not _HEADERS_UP.fullmatch(" ".join(one.words)):
                others.append(one.words[0])
        routes.append(
            Route(
                hosts=hosts,
                upstream=upstream[1],
                port=int(upstream[2] or _HTTP),
                path=found.start.rstrip("/"),
                start=found.start,
                ignores_case=True,
                strip_prefix=found.strip,
                is_safe=is_safe,
                listen="".join(ports - {usual}),
                options=_below(found)
                | balancing
                | ({"tls_options": options} if options and is_safe else {})
                | ({"error_pages": pages} if pages else {}),
                users=found.rules.users,
                priority=len(found.start) + _BLOCK_PRIORITY * found.is_inner,
            )
        )
    if not routes:  # a wildcard site may have the same host
        others += [one.words[0] for one in site.inner if is_refusal(one)]
    paths = [route.path for route in routes]
    others += [f"several targets of {path or '/'}" for path in dict.fromkeys(paths) if paths.count(path) > 1]
    return Site(tuple(routes), tuple(dict.fromkeys(others)))


def _target_of(site: Line) -> str:
    """Return the host that a site redirects all requests to, if it does nothing else."""
    rules = Rules()
    lines = [one for one in site.inner if one.words[0] not in (*_SILENT, "tls", "header", "encode", "handle_errors")]
    if [one.words[0] for one in lines] != ["redir"] or not rules.add(lines[0], {}, ""):
        return ""
    redirect = rules.options["redirects"].get("/*", "")
    url = redirect["to"] if isinstance(redirect, dict) else redirect
    return str(url).removeprefix("https://").removesuffix("/*") if url.startswith("https://") else ""


def _below(block: "_Block") -> dict[str, Any]:
    """Return the fields for the requests of a block: without rules for paths that other blocks get."""
    options = {**block.rules.options}
    for name in ("redirects", "respond"):
        if name in options:
            options[name] = {path: one for path, one in options[name].items() if is_below(path, block.start)}
            if not options[name]:
                del options[name]
    return options


def join_hosts(sites: Sequence[Site]) -> Iterator[Site]:
    """Yield the sites. One that only redirects becomes a further host of its target, and is empty then."""
    for site in sites:
        redirecting = [one for one in sites if one.target and _serves(site, one.target)]
        targets = {one.target for one in redirecting}
        if site.target:
            is_known = any(_serves(one, site.target) for one in sites)
            yield Site() if is_known else Site(others=(f"redir to {site.target}",))
        elif len(targets) > 1:
            yield Site(others=("redir",))
        else:
            moved = [host for one in redirecting for host in one.moved]
            options = {"canonical_host": targets.pop()} if targets else {}
            routes = [
                msgspec.structs.replace(route, hosts=(*route.hosts, *moved), options={**route.options, **options})
                for route in site.routes
            ]
            yield msgspec.structs.replace(site, routes=tuple(routes))


def _serves(site: Site, host: str) -> bool:
    return any(host in route.hosts for route in site.routes)


class _Block(msgspec.Struct, frozen=True):
    """What applies to the directives of a site, or of a block within it."""

    title: str  # for the names of secrets
    start: str = ""  # with which paths start
    strip: bool = False
    is_inner: bool = False
    named: Mapping[str, Line] = {}  # matchers
    rules: Rules = msgspec.field(default_factory=Rules)


_BLOCK_PRIORITY = 10_000  # Caddy applies `handle` before each `reverse_proxy` beside it, even with a shorter path
_WITH_PATHS = ("reverse_proxy", "handle", "handle_path", "route")


def _proxies(lines: Sequence[Line], outer: _Block, others: list[str]) -> Iterator[tuple[_Block, Line]]:
    """Yield each `reverse_proxy` with what applies to it. Adds directives without an equivalent to `others`."""
    named = {**outer.named, **{line.words[0]: line for line in lines if line.words[0][:1] == "@"}}
    block = msgspec.structs.replace(outer, named=named, rules=outer.rules.copy())
    routed = [line for line in lines if line.words[0] in _WITH_PATHS]
    has_blocks = any(line.words[0] != "reverse_proxy" for line in routed)
    for line in lines:
        name = line.words[0]
        if name[:1] == "@" or name in _SILENT or name in _WITH_PATHS:
            continue
        if is_refusal(line):
            # Caddy applies these after `handle` and before `reverse_proxy`
            is_rest = len(line.words) == 1 or line.words[1][:1] not in ("/", "*", "@")
            if not (is_rest and all(one.words[0] != "reverse_proxy" for one in routed)) and (
                has_blocks or not block.rules.add_refusal(line, named)
            ):
                others.append(" ".join(line.words[:2]))
        elif (name in ("redir", "respond") and (block.strip or (has_blocks and name == "respond"))) or (
            not block.rules.add(line, named, f"{block.title}{block.start}")
        ):
            others.append(name)
    for line in routed:
        matcher, words = split_matcher(line.words[1:], named)
        rules = block.rules.copy()
        is_proxy = line.words[0] == "reverse_proxy"
        if (
            matcher is None
            or matcher.other_paths
            or len(words) != is_proxy
            or (matcher.start and block.start and not is_proxy)
            or not matcher.start.startswith(block.start if matcher.start else "")
            or (matcher.start and block.strip)
            or not rules.add_clients(matcher)
        ):
            others.append(" ".join(line.words[:2]))
            continue
        strip = block.strip or line.words[0] == "handle_path"
        inner = msgspec.structs.replace(block, start=matcher.start or block.start, strip=strip, rules=rules)
        if is_proxy:
            yield inner, line
            continue
        proxies = [*_proxies(line.inner, msgspec.structs.replace(inner, is_inner=True), others)]
        if not proxies and matcher != Matcher():
            others.append(" ".join(line.words[:2]))  # it refuses requests that another block would get
        yield from proxies


def _add_tls(line: Line, sources: ImportSources, options: dict[str, Any]) -> Iterator[str]:
    """Add `tls_options`, and yield the options without an equivalent."""
    for one in line.inner:
        if one.words == ("protocols", "tls1.3"):
            options["min_version"] = "1.3"
        elif one.words[0] == "client_auth":
            found = _client_auth(one, sources)
            options |= found
            if not found:
                yield "tls client_auth"
        elif one.words[0] not in _SILENT_TLS:
            yield f"tls {one.words[0]}"


def _client_auth(line: Line, sources: ImportSources) -> dict[str, str]:
    """Return the `tls_options` for client certificates, or nothing if they are not verified by CA files."""
    mode = next((one.words[-1] for one in line.inner if one.words[0] == "mode"), "require_and_verify")
    kind = {"require_and_verify": "required", "verify_if_given": "optional"}.get(mode, "")
    texts: list[str | None] = []
    for one in line.inner:
        if one.words[0] == "trusted_ca_cert_file":
            texts += map(sources.read, one.words[1:])
        elif one.words[:2] == ("trust_pool", "file"):
            paths = [*one.words[2:], *(path for below in one.inner for path in below.words[1:])]
            texts += map(sources.read, paths)
        elif one.words[0] != "mode":
            return {}
    found = [text for text in texts if text]
    if not kind or not found or len(found) < len(texts):
        return {}
    return {"client_auth": kind, "client_ca": "".join(found)}


def _convert_policy(words: Sequence[str]) -> dict[str, Any] | None:
    """Return the endpoint's fields for `lb_policy`; None: it keeps requests together in a way that zlayer lacks."""
    match words:
        case ["cookie", *_]:
            return {"sticky": True}
        case ["ip_hash" | "client_ip_hash"]:
            return {"lb": "hash", "hash_on": "ip"}
        case ["header", name]:
            return {"lb": "hash", "hash_on": f"header:{name}"}
        case ["random" | "random_choose" | "round_robin" | "weighted_round_robin" | "least_conn", *_]:
            return {}
    return None
