"""Expands `$R:NAME`, `${R:NAME}`, `${URL:SERVICE}` and `${HOST:SERVICE}` in `env` and in the content of `files`.

Spring reads `${HOST:localhost}` as a variable with a default. So in a file that does not ask for references, a text
that names no service of the file stays as it is: see `choose_expansion` in file.py.
"""

import re
from collections.abc import Callable, Collection, Iterator

from zlayer.model.deployment import HTTP_PROTOCOLS, Service
from zlayer.model.edge.static import DEFAULT_PORT
from zlayer.model.security.certificates import service_host
from zlayer.model.security.secrets import generated_prefix
from zlayer.spec.document import Mapping, Node, Scalar
from zlayer.spec.expand.databases import URL_PARTS, Address, database_address, engine_of
from zlayer.spec.expand.docker_databases import find_docker_address
from zlayer.spec.expand.nodes import child, items_of, make_node, maps_of, text_of, with_dependencies, with_entries
from zlayer.spec.mistakes import Path, Report, did_you_mean
from zlayer.spec.shapes import MAX_HINTED_ERRORS

REFERENCE = re.compile(r"(?P<escape>\$?)\$\{(?P<kind>R|URL|HOST):(?![-=+?])(?P<name>[^${}\n]{0,200})\}")
_WHOLE = re.compile(r"\$+R:")
_INSIDE_TEXT = re.compile(r"(?<!\$)\$R:[A-Za-z0-9]")
_WITHOUT_BRACES = re.compile(r"\$(URL|HOST):([a-z][a-z0-9-]*)")
_SECRET = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,99}")
_SCHEME = re.compile(r"(jdbc:)?[a-z][a-z0-9+._-]{0,40}")  # RFC 3986 section 3.1; drivers of SQLAlchemy have _
_MAX_ADDED_CHARS = 1 << 20  # by all URLs and hosts of a deployment: a short file must not fill the memory
_SCHEMES = {"websocket": "ws"}
_USUAL_PORTS = {"http": "80", "ws": "80", "https": "443"}


class _ReferenceError(Exception):
    """A reference has no value. The arguments are a mistake's text and fix."""


class References:
    """Expands the references of one deployment. `generated`: the secrets that `$R:` has named so far."""

    def __init__(self, deployment: str, services: Mapping, report: Report, *, is_strict: bool) -> None:
        """`services`: with expanded databases. `is_strict`: a text that only resembles a reference is a mistake."""
        self._is_strict = is_strict
        self.generated: set[str] = set()
        self._deployment = deployment
        self._services = maps_of(services)
        self._report = report
        self._values: dict[tuple[str, str], str] = {}  # by kind and name
        self._addresses: dict[str, Address | None] = {}  # by service name; None for services other than databases
        self._added_chars = 0

    def expand(self, name: str, service: Mapping) -> Mapping:
        """Return the service with values in the place of references, and `depends` on the databases that they name."""
        databases: dict[str, tuple[str, int]] = {}

        def expand_text(node: Scalar, path: Path) -> str:
            for match in REFERENCE.finditer(node.text):
                named = _service_in(match["kind"], match["name"])
                other = self._services.get(named) if match["kind"] == "URL" and not match["escape"] else None
                if other is not None and named != name and self._address_of(named) is not None:
                    databases.setdefault(named, ("ready" if items_of(other, "endpoints") else "healthy", node.index))
            try:
                return self._expand_variable(node.text) if path[0] == "env" else self._expand_inside(node.text)
            except _ReferenceError as error:
                self._report.error(node.index, ("services", name, *path), *error.args)
                return ""

        return with_dependencies(_replace_texts(service, expand_text), databases)

    def _expand_variable(self, text: str) -> str:
        if text.startswith("$R:"):
            return f"$S:{self._secret(text[3:])}"
        if _WHOLE.match(text):
            return self._expand_inside(text[1:])
        if not self._is_strict:
            return self._expand_inside(text)
        if _INSIDE_TEXT.search(text):
            raise _ReferenceError("found $R: inside a longer text, where it is not replaced", "write ${R:NAME} there")
        if (bare := _WITHOUT_BRACES.fullmatch(text)) and bare[2] in self._services:
            raise _ReferenceError(f"${bare[1]}: is replaced only with braces", f'write `"${{{bare[1]}:{bare[2]}}}"`')
        return self._expand_inside(text)

    def _expand_inside(self, text: str) -> str:
        return REFERENCE.sub(self._replace, text)

    def _replace(self, match: re.Match[str]) -> str:
        if not (self._is_strict or _is_evident(match, self._services)):
            return match[0]
        return match[0][1:] if match["escape"] else self._value(match)

    def _value(self, match: re.Match[str]) -> str:
        kind, name = match["kind"], match["name"]
        if kind == "R":
            return f"${{S:{self._secret(name)}}}"
        if (kind, name) not in self._values:
            named = _service_in(kind, name)
            service, form = self._find_service(kind, named), name.removeprefix(named)
            if kind == "URL" and (form or self._address_of(named) is not None):
                text = _database_form(named, self._address_of(named), form)
                self._values[kind, name] = REFERENCE.sub(self._login_value, text)
            else:
                self._values[kind, name] = _host_of(name, service) if kind == "HOST" else self._url_of(name, service)
        self._added_chars += len(self._values[kind, name])
        if self._added_chars > _MAX_ADDED_CHARS:
            raise _ReferenceError(f"URLs and hosts add more than {_MAX_ADDED_CHARS} characters", "write fewer of them")
        return self._values[kind, name]

    def _login_value(self, match: re.Match[str]) -> str:
        """Expand a reference in a database's login, where a URL could contain itself."""
        if match["kind"] == "URL" and not match["escape"]:
            raise _ReferenceError("the login of this database has ${URL:…} itself", "write a text or a secret there")
        return self._expand_inside(match[0])

    def _address_of(self, name: str) -> Address | None:
        if name not in self._addresses:
            service = self._services[name]
            self._addresses[name] = (database_address if engine_of(service) else find_docker_address)(name, service)
        return self._addresses[name]

    def _secret(self, name: str) -> str:
        if not _SECRET.fullmatch(name):
            text = "found $R: without a valid name, expected up to 100 of A-Z a-z 0-9 _ . and -"
            raise _ReferenceError(text, "write a name such as secret-key after it, or a second $ to keep the text")
        self.generated.add(secret := generated_prefix(self._deployment) + name)
        return secret

    def _find_service(self, kind: str, name: str) -> Mapping:
        if name in self._services:
            return self._services[name]
        close = did_you_mean(name, tuple(self._services)) if self._report.error_count < MAX_HINTED_ERRORS else ""
        fix = f"write a service's name, or $${{{kind}:…}} to keep the text"
        text = f"${{{kind}:…}} names no service of this file"  # the text may be a password
        raise _ReferenceError(text, f"did you mean ${{{kind}:{close}}}?" if close else fix)

    def _url_of(self, name: str, service: Mapping) -> str:
        for endpoint, host in _public_hosts(service):
            scheme, port = _scheme_of(endpoint), text_of(endpoint, "listen").rpartition(":")[2]
            return _join_url(scheme, text_of(endpoint, "canonical_host") or host, port, text_of(endpoint, "path"))
        for endpoint in items_of(service, "endpoints"):
            scheme = _scheme_of(endpoint)
            host = service_host(self._deployment, name) if scheme == "https" else name
            port = text_of(endpoint, "port") or str(DEFAULT_PORT)  # only `static` allows to leave it out
            return _join_url(scheme, host, port, text_of(endpoint, "path"))
        raise _ReferenceError(f"{name} has no URL, because it has no endpoint", f"declare its port in {name}.endpoints")


def _service_in(kind: str, name: str) -> str:
    """Return the service that a reference names: `db` for `db.port` and `db:postgresql`."""
    return re.split(r"[.:]", name)[0] if kind == "URL" else name


def _database_form(name: str, address: Address | None, form: str) -> str:
    """Return a database's URL: a part of it for `.PART`, and with another scheme for `:SCHEME`."""
    if address is None:
        text = f"{name} has no line such as `postgres: 17`, so its URL has no parts and no other scheme"
        raise _ReferenceError(text, f"write ${{URL:{name}}}")
    if address.password is None and form not in (".host", ".port"):
        text = f"the password of {name} is in none of the variables that the official image reads"
        raise _ReferenceError(text, f"set it there, or write the URL itself and `depends: [{{service: {name}}}]`")
    if not form:
        return address.url()
    if form.startswith(":"):
        if not _SCHEME.fullmatch(form[1:]):
            text = f"found no valid scheme after ${{URL:{name}:"
            raise _ReferenceError(text, f"write e.g. ${{URL:{name}:postgresql+asyncpg}}, and options after the brace")
        return address.url(form[1:])
    if form[1:] not in URL_PARTS:
        text = f"found an unknown part after ${{URL:{name}."
        raise _ReferenceError(text, f"write one of {' '.join(URL_PARTS)}, e.g. ${{URL:{name}.port}}")
    return address.part(form[1:])


def _is_evident(match: re.Match[str], services: Collection[str]) -> bool:
    return match["kind"] == "R" or _service_in(match["kind"], match["name"]) in services


def has_evident_reference(text: str, services: Collection[str], *, is_variable: bool) -> bool:
    """Return whether a file that does not mention `expand` changes this text."""
    is_whole = is_variable and _WHOLE.match(text) is not None
    return is_whole or any(_is_evident(match, services) for match in REFERENCE.finditer(text))


def list_expandable(service: Service) -> list[tuple[str, bool]]:
    """Return the texts in which a file can have references, each with whether it is a variable's value."""
    contents = [(file.content, False) for file in service.files if file.content]
    return [*((text, True) for text in service.env.values()), *contents]


def list_literal_secrets(service: Service) -> Iterator[str]:
    """Yield the name after each `$R:` that the service's containers get as text."""
    for text, is_variable in list_expandable(service):
        if is_variable and text.startswith("$R:"):
            yield text[3:]
        yield from (match["name"] for match in REFERENCE.finditer(text) if match["kind"] == "R")


def restore_references(text: str, deployment: str, generated: Collection[str], *, is_variable: bool) -> str:
    """Return what expands to `text`, with `$R:` for the `generated` secrets."""
    prefix = generated_prefix(deployment)
    if is_variable and text.startswith("$S:") and text[3:] in generated:
        return f"$R:{text[3:].removeprefix(prefix)}"
    text = ("$" if is_variable and _WHOLE.match(text) else "") + REFERENCE.sub(r"$\g<0>", text)
    return re.sub(
        rf"(?<!\$)\$\{{S:{re.escape(prefix)}([^{{}}$]+)\}}",
        lambda match: f"${{R:{match[1]}}}" if prefix + match[1] in generated else match[0],
        text,
    )


def _texts(service: Mapping) -> Iterator[tuple[Scalar, Path]]:
    """Yield the values in `env` and the contents of `files` that have a `$`, with their paths in the service."""
    env = child(service, "env")
    variables = env.entries.items() if isinstance(env, Mapping) else ()
    found: list[tuple[Node | None, Path]] = [(node, ("env", name)) for name, (_, node) in variables]
    found += [(child(file, "content"), ("files", at, "content")) for at, file in enumerate(items_of(service, "files"))]
    return ((node, path) for node, path in found if isinstance(node, Scalar) and "$" in node.text)


def _replace_texts(service: Mapping, replace: Callable[[Scalar, Path], str]) -> Mapping:
    variables, files = dict[str, object](), list(items_of(service, "files"))
    for node, path in _texts(service):
        value, place = make_node(replace(node, path), node.index), path[1]
        if isinstance(place, str):
            variables[place] = value
        elif isinstance(file := files[place], Mapping):
            files[place] = with_entries(file, {"content": value}, node.index)
    env = child(service, "env")
    values: dict[str, object] = {"files": files} if files else {}
    values |= {"env": with_entries(env, variables, env.index)} if isinstance(env, Mapping) else {}
    return with_entries(service, values, service.index)


def hosts_of(endpoint: Node) -> list[str]:
    """Return the hosts of an endpoint, in lower case."""
    hosts = [text_of(host) for host in items_of(endpoint, "host")] or [text_of(endpoint, "host")]
    return [host.lower() for host in hosts if host]


def is_public_http(endpoint: Node) -> bool:
    """Return whether the endpoint is public, and gets requests."""
    return text_of(endpoint, "expose") == "public" and text_of(endpoint, "protocol") in HTTP_PROTOCOLS


def _public_hosts(service: Mapping) -> Iterator[tuple[Node, str]]:
    for endpoint in filter(is_public_http, items_of(service, "endpoints")):
        yield from ((endpoint, host) for host in hosts_of(endpoint) if not host.startswith("*"))


def _host_of(name: str, service: Mapping) -> str:
    for endpoint, host in _public_hosts(service):
        return text_of(endpoint, "canonical_host") or host
    fix = f"give a public endpoint of {name} a host; other services reach it by the plain name {name}"
    raise _ReferenceError(f"{name} has no public host", fix)


def _scheme_of(endpoint: Node) -> str:
    protocol = text_of(endpoint, "protocol")
    return _SCHEMES.get(protocol, protocol)


def _join_url(scheme: str, host: str, port: str, path: str) -> str:
    return f"{scheme}://{host}{'' if port in ('', _USUAL_PORTS.get(scheme)) else f':{port}'}{path.rstrip('/')}"
