"""Declares the rules of public endpoints that the proxy applies itself."""

from typing import cast

import msgspec

from zlayer.model.edge.http_rules import BasicAuth, Cors, ForwardAuth, OidcAuth, Redirect
from zlayer.spec.document import Mapping, Node, Scalar
from zlayer.spec.fields_cache import CACHE_FIELD
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.scalar_shapes import (
    ASKED_PATH,
    ASKED_SERVICE,
    HEADER,
    HEADER_VALUE,
    HOST,
    METHOD,
    NETWORK,
    ORIGIN,
    PAGE_STATUS,
    PEOPLE,
    PROVIDER_NAME,
    REDIRECT_TARGET,
    REDIRECTED_PATH,
    REPLY_PATH,
    REQUEST_HEADER,
    RESPONSE_HEADER,
    ROBOTS,
    SECRET_NAME,
    SET_REQUEST_HEADER,
    TEXT,
    URL_PATH,
    duration,
)
from zlayer.spec.shapes import INVALID, Choice, Flag, MapOf, OneOrMany, Schema, Shape
from zlayer.spec.tables import Field, Table, WithTables


class _OneStatus(Choice):
    """A status code, which YAML reads as a number."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        is_known = isinstance(node, Scalar) and node.kind == "int" and node.text in self.words
        return int(node.text) if is_known and isinstance(node, Scalar) else self.refuse(node, path, report)

    def schema(self) -> Schema:
        return {"enum": [int(word) for word in self.words]}


_REDIRECT = Table(
    Redirect,
    "Redirect",
    "Where a path is redirected to, and how.",
    (
        Field("to", REDIRECT_TARGET, "A path of the same host, or a URL.", required=True, example="/new"),
        Field(
            "status",
            _OneStatus("301", "302", "303", "307", "308"),
            "308 and 301 are permanent: browsers remember them, here for an hour. 307 and 302 are temporary. 307 and "
            "308 keep the method of the request; 303 always continues with GET.",
        ),
    ),
)


class _RedirectShape(WithTables):
    """A redirect: its new address, or a map with `to` and `status`."""

    tables = (_REDIRECT,)
    allowed = "a path, a URL, or {to: …, status: …}"
    fix = "write e.g. `/new` or `{to: /new, status: 302}`"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Mapping):
            return _REDIRECT.read(node, path, report, at)
        if not isinstance(node, Scalar) or node.kind == "null":
            return self.refuse(node, path, report)
        target = REDIRECT_TARGET.read(node, path, report, at)
        return INVALID if target is INVALID else Redirect(to=cast(str, target))

    def schema(self) -> Schema:
        return {"anyOf": [REDIRECT_TARGET.schema(), _REDIRECT.schema()]}

    def write(self, value: object) -> object:
        redirect = cast(Redirect, value)
        return redirect.to if redirect == Redirect(to=redirect.to) else msgspec.structs.asdict(redirect)


_ORIGINS = OneOrMany(ORIGIN, "an origin, or a list of them", "write e.g. `https://app.example.com`")
_CORS = Table(
    Cors,
    "Cross-origin requests",
    "Which pages of other sites may use the endpoint from a browser, and how (CORS).",
    (
        Field(
            "origins",
            _ORIGINS,
            "The sites of these pages, as scheme, host and port. `https://*.example.com`: all hosts below example.com. "
            '"*": all sites.',
            required=True,
            example="https://app.example.com",
        ),
        Field("methods", OneOrMany(METHOD, "a method, or a list of them", "write e.g. `[GET, POST]`"), "HTTP methods."),
        Field(
            "headers",
            OneOrMany(HEADER, "a header's name, or a list of them", "write e.g. `[Authorization, Content-Type]`"),
            "Headers that requests may have.",
            default_text="all",
        ),
        Field("credentials", Flag(), 'Allow requests with cookies and logins. Not with the origin "*".'),
        Field("max_age", duration(or_zero=True), "How long browsers remember what is allowed.", "max_age_s"),
    ),
    omit=lambda record, field: field.name == "headers" and not getattr(record, field.target),
)


class _CorsShape(WithTables):
    """Origins, or a map with `origins` and what their pages may send."""

    tables = (_CORS,)
    allowed = "an origin, a list of them, or a map with `origins`"
    fix = _ORIGINS.fix

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Mapping):
            return _CORS.read(node, path, report, at)
        origins = _ORIGINS.read(node, path, report, at)
        return INVALID if origins is INVALID else Cors(origins=cast(tuple[str, ...], origins))

    def schema(self) -> Schema:
        return {"anyOf": [_ORIGINS.schema(), _CORS.schema()]}

    def write(self, value: object) -> object:
        cors = cast(Cors, value)
        return _ORIGINS.write(cors.origins) if cors == Cors(origins=cors.origins) else _CORS.write(cors)


_PAGES = MapOf(PAGE_STATUS, TEXT)


class _ErrorPagesShape(Shape):
    """A folder with pages, or the pages by status."""

    allowed = "a folder with 404.html, 5xx.html and others, or a map with their texts"
    fix = 'write e.g. `error-pages` or `{5xx: "<h1>Back soon</h1>"}`'

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar):
            return TEXT.read(node, path, report, at) if node.text else self.refuse(node, path, report)
        return _PAGES.read(node, path, report, at) if isinstance(node, Mapping) else self.refuse(node, path, report)

    def schema(self) -> Schema:
        return {"anyOf": [TEXT.schema(), _PAGES.schema()]}

    def write(self, value: object) -> object:
        return _PAGES.write(value)

    def below(self, part: str | int) -> Shape | None:
        return _PAGES.below(part)


_OPEN_PATHS = Field(
    "except",
    OneOrMany(URL_PATH, "a path, or a list of them", "write e.g. `[/webhooks]`"),
    "These paths, and all below them, need no login.",
    "open_paths",
    default_text="none",
)


class _LoginsShape(Shape):
    """The name of a secret with logins."""

    allowed = SECRET_NAME.allowed
    fix = SECRET_NAME.fix

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar) and ":" not in node.text:
            return SECRET_NAME.read(node, path, report, at)
        text = "found logins, expected the name of a secret that has them"  # without the password
        report.error(node.index, path, text, f"{_STORE_LOGINS}, and write `basic: NAME`")
        return INVALID

    def schema(self) -> Schema:
        return SECRET_NAME.schema()


_STORE_LOGINS = "store lines of `user:password` with `zlayer secret set NAME`"
_FORWARD_KEYS = dict.fromkeys(("path", "copy", "sign_in"), "it belongs to forward: remove it")
_GROUPS = dict.fromkeys(("group", "groups"), 'with oidc, write `users: ["group:NAME"]`')
_BASIC_AUTH = Table(
    BasicAuth,
    "Endpoint login",
    "Passwords for the endpoint.",
    (
        Field(
            "basic",
            _LoginsShape(),
            "The name of a secret with lines of `user:password`. Browsers ask for both (HTTP Basic). Lines that start "
            "with # are comments, and spaces at the end of a line do not count. A client that sends ten wrong "
            "passwords gets status 429, and can then try one every 6 seconds.",
            "secret",
            required=True,
            example="staging",
        ),
        _OPEN_PATHS,
    ),
    hints={
        **dict.fromkeys(("forward", "oidc"), "write only one of basic, forward and oidc"),
        "users": f"it belongs to oidc; for basic, {_STORE_LOGINS}",
        **_FORWARD_KEYS,
        **_GROUPS,
    },
    omit=lambda record, field: not getattr(record, field.target),
)
_FORWARD_AUTH = Table(
    ForwardAuth,
    "Endpoint login by an auth service",
    "A service such as Authelia or oauth2-proxy that decides about each request. It gets a GET request with the "
    "client's Cookie, Authorization, X-Api-Key, User-Agent, Accept, Accept-Language, Origin, Referer and "
    "X-Requested-With headers, X-Real-IP, and X-Forwarded-Method, -Proto, -Host, -Uri and -For. Cookies that it sets "
    "with a 2xx are added to the app's response.",
    (
        Field(
            "forward",
            ASKED_SERVICE,
            "The service, as SERVICE.DEPLOYMENT. Status 2xx lets the request pass; any other response, such as a "
            "redirect to a login page, goes to the client. Its first http endpoint is asked.",
            "service",
            required=True,
            example="authelia.sso",
        ),
        Field("path", ASKED_PATH, "What the proxy requests there.", example="/api/authz/forward-auth"),
        Field(
            "copy",
            OneOrMany(REQUEST_HEADER, "a header's name, or a list of them", "write e.g. `[Remote-User]`"),
            "Headers of its response that the container gets. Clients cannot send them.",
            "copied",
            default_text="none",
        ),
        Field(
            "sign_in",
            REDIRECT_TARGET,
            "Where browsers are redirected when the service answers 401: a path or a URL. `*` stands for the page that "
            "they asked for.",
            default_text="none",
            example="/oauth2/start?rd=*",
        ),
        _OPEN_PATHS,
    ),
    omit=lambda record, field: not getattr(record, field.target),
)


_OIDC_AUTH = Table(
    OidcAuth,
    "Endpoint login by an identity provider",
    "People sign in with Google, GitHub, Keycloak or another provider before they reach the container. No container "
    "or auth service gets the cookie of the session. `zlayer access log` shows who signed in and who was refused at "
    "the server that answers; each node keeps its own list in /var/lib/zlayer/logs/sign-ins.log.",
    (
        Field(
            "oidc",
            PROVIDER_NAME,
            "The provider, as `zlayer sign-in add` names it. Register the address "
            "`https://HOST/.zlayer/auth/callback` there, with a host of this endpoint.",
            "provider",
            required=True,
            example="google",
        ),
        Field(
            "users",
            OneOrMany(PEOPLE, "an address, @DOMAIN or group:NAME, or a list of them", 'write e.g. `["@example.com"]`'),
            "Who may enter: e-mail addresses, `@DOMAIN` for all of its addresses, or `group:NAME`. The provider must "
            "have verified the address.",
            required=True,
            example="ada@example.com",
        ),
        _OPEN_PATHS,
    ),
    hints={**_FORWARD_KEYS, **_GROUPS},
    omit=lambda record, field: not getattr(record, field.target),
)


class _AuthShape(WithTables):
    """A map with `basic`, `forward` or `oidc`."""

    tables = (_BASIC_AUTH, _FORWARD_AUTH, _OIDC_AUTH)
    allowed = "a map with `basic`, `forward` or `oidc`"
    fix = "write e.g. `{basic: staging}`"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if not isinstance(node, Mapping):
            return self.refuse(node, path, report)
        named = (table for table in self.tables if table.fields[0].name in node.entries)
        fitting = (table for table in self.tables if all(table.holds(key) for key in node.entries))
        return next(named, next(fitting, _FORWARD_AUTH)).read(node, path, report, at)

    def schema(self) -> Schema:
        return {"anyOf": [table.schema() for table in self.tables]}

    def write(self, value: object) -> object:
        return next(table for table in self.tables if isinstance(value, table.record)).write(value)


_NETWORKS = OneOrMany(NETWORK, "an IP address, a network, or a list of them", "write e.g. `[203.0.113.7, 10.0.0.0/8]`")

HTTP_RULE_FIELDS = (
    Field(
        "canonical_host",
        HOST,
        "Redirect requests for all other hosts of the endpoint to this one, with path and query. Only for public "
        "endpoints.",
        default_text="none",
    ),
    Field(
        "redirects",
        MapOf(REDIRECTED_PATH, _RedirectShape()),
        'Redirect paths, for example `{/old: /new, "/blog/*": "https://blog.example.com/*"}`. `/blog/*` stands for '
        "/blog and everything below it, and `*` in the target for what follows /blog/. The query is kept unless the "
        "target has its own. An exact path takes precedence over a prefix, and a longer prefix over a shorter one. "
        "`{to: /new, status: 302}` sets the status, by default 308. Only for public endpoints.",
        default_text="none",
    ),
    Field(
        "headers",
        MapOf(RESPONSE_HEADER, HEADER_VALUE),
        'Headers of responses, for example `{X-Frame-Options: DENY, Server: ""}`. Each replaces the app\'s header of '
        'this name; "" removes it. Only for public endpoints.\n\n'
        "The proxy's own responses get these headers too, but keep their Location and Cache-Control, and errors get "
        "no header that lets clients cache them. Every answer of a sign-in or an auth service, and every response "
        "with one of their cookies, has `Cache-Control: no-store` and no other header for caches. The app's Alt-Svc "
        "is removed if it names a port of the node, unless the service has a public udp endpoint there.",
        default_text="none",
    ),
    Field(
        "request_headers",
        MapOf(SET_REQUEST_HEADER, HEADER_VALUE),
        "The same for requests, before the container gets them. With `{Connection: close}`, each request gets a new "
        "connection to the container; WebSockets still work. Only for public endpoints.",
        default_text="none",
    ),
    Field(
        "security_headers",
        Flag(),
        "Add X-Content-Type-Options: nosniff, X-Frame-Options: SAMEORIGIN and Referrer-Policy: "
        "strict-origin-when-cross-origin to responses, each only if the app does not send it. Only for public "
        "endpoints.",
    ),
    Field(
        "compress",
        Flag(),
        "Compress text, JSON, JavaScript, XML, SVG and WebAssembly from 1 KiB on, for clients that accept gzip. "
        "Responses with `Cache-Control: no-transform` stay as they are. So do event streams, gRPC, ranges and "
        'responses that are compressed already. Streamed responses are compressed without delay. The ETag "v1" '
        'becomes "v1-gzip", and the app gets "v1" again in If-Match, If-None-Match and If. Only for public endpoints.',
    ),
    CACHE_FIELD,
    Field(
        "add_prefix",
        URL_PATH,
        "Add this before the path of requests, after `strip_prefix` has removed `path`: with /app, the container gets "
        "/app/a for /a. Only for public endpoints.",
        default_text="none",
        example="/app",
    ),
    Field(
        "respond",
        MapOf(REPLY_PATH, TEXT),
        'Texts that the proxy answers itself, by path, for example `{/robots.txt: "User-agent: *"}`. The type follows '
        "from .html, .json, .xml or .txt; without such an ending, JSON is recognized. Content-Type in `headers` sets "
        "another. Only for public endpoints.",
        default_text="none",
    ),
    Field(
        "error_pages",
        _ErrorPagesShape(),
        "Pages for errors of the proxy itself, such as a service without replicas, but not for those of the app: a "
        "folder beside the file with `404.html`, `502.html`, or `5xx.html` for all others. Only for public endpoints.",
        default_text="none",
        example="error-pages",
    ),
    Field(
        "robots",
        OneOrMany(ROBOTS, "noindex, no_ai, or both", "write `noindex`, `no_ai` or `[noindex, no_ai]`"),
        "noindex: search engines do not list the site, by the header X-Robots-Tag and /robots.txt. no_ai: known AI "
        "crawlers get status 403, by their User-Agent. Only for public endpoints.",
        default_text="none",
    ),
    Field(
        "allow",
        _NETWORKS,
        "Addresses and networks of clients that may use the endpoint. All others get status 403. A network that is "
        "wider than `address_range`, such as 10.0.0.0/8, admits neither the containers of other deployments nor the "
        "other nodes: name their range or addresses for that. Only for public endpoints.",
        default_text="all",
    ),
    Field(
        "deny",
        _NETWORKS,
        "Addresses and networks of clients that get status 403, even if `allow` contains them. Only for public "
        "endpoints.",
        default_text="none",
    ),
    Field(
        "cors",
        _CorsShape(),
        "Pages of these sites may use the endpoint from a browser (CORS), for example `https://app.example.com`. The "
        "proxy answers preflight requests and replaces the app's CORS headers. Only for public endpoints.",
        default_text="none",
    ),
    Field(
        "auth",
        _AuthShape(),
        "Require a login: by passwords (`basic`), by a sign-in with Google, GitHub or another provider (`oidc`), or as "
        "another service decides (`forward`). Only for public endpoints.",
        default_text="none",
    ),
)
HTTP_RULES = tuple(field.name for field in HTTP_RULE_FIELDS)
