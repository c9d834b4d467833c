"""Checks the rules that the proxy applies to requests of one endpoint."""

from collections import Counter
from collections.abc import Mapping
from typing import cast
from urllib.parse import unquote

from zlayer.model.deployment import HTTP_PROTOCOLS
from zlayer.model.edge.http_rules import (
    GATE_PATHS,
    MAX_PAGE_BYTES,
    SIGNED_IN_HEADERS,
    Cors,
    ForwardAuth,
    OidcAuth,
    Redirect,
    RedirectTable,
    redirect_target,
)
from zlayer.model.security.sign_in import is_pattern
from zlayer.spec.fields_http import HTTP_RULES
from zlayer.spec.mistakes import Report
from zlayer.spec.shapes import INVALID
from zlayer.spec.tables import Draft, build

_MAX_REDIRECTS = 1000  # the proxy compares each with every request
_MAX_HEADERS = 24  # these limits are those of the data plane (csrc/include/zl/snapshot.h) with room for its own headers
_MAX_HEADER_BYTES = 8000
_MAX_REPLY_BYTES = 16384
_MAX_PAGES_BYTES = 2 * MAX_PAGE_BYTES  # every revision of the deployment keeps them
_MAX_REWRITES = 32  # redirects with a * that the search for loops follows; browsers give up after 20
_COMPARED_CHARS = 2048  # of a path that grows with each redirect: twice the longest entry
_MAX_ENTRIES = {  # by field: the limit, and what to write instead
    ("allow",): (20_000, "write networks such as 203.0.113.0/24 for several addresses"),
    ("deny",): (20_000, "write networks such as 203.0.113.0/24 for several addresses"),
    ("respond",): (1000, "serve the texts from a container"),
    ("auth", "except"): (1000, "write the path that several of them start with"),
    ("auth", "users"): (10_000, "write @DOMAIN or group:NAME for several people"),
    ("cache", "paths"): (200, "write the path that several of them start with, followed by /*"),
    ("cache", "ignore_query"): (15, "write the start that several of them share, followed by *"),
    ("cors", "methods"): (1000, "remove those that the app does not use"),
    ("cors", "headers"): (1000, "remove `headers`, which allows all"),
}


def check_http_rules(endpoint: Draft, report: Report) -> None:
    """Check the rules of one endpoint against each other and its other fields."""
    written = [name for name in HTTP_RULES if endpoint.is_written(name)]
    if not written or endpoint.get("protocol") not in HTTP_PROTOCOLS or endpoint.get("tls") == "passthrough":
        return  # other checks report them for these protocols
    if endpoint.get("expose") in ("internal", "cluster"):
        text = f"{written[0]} is only for public endpoints; this one is {endpoint.get('expose')}"
        fix = f"write `expose: public`, or remove {written[0]}: containers reach the endpoint without these rules"
        report.error(endpoint.key_index(written[0]), (*endpoint.path, written[0]), text, fix)
        return
    auth = endpoint.get("auth")
    if isinstance(auth, Draft) and auth.table.record is OidcAuth and endpoint.get("protocol") != "https":
        text = f"this endpoint is {endpoint.get('protocol')}, and browsers keep a sign-in only over https"
        report.error(endpoint.key_index("auth"), (*endpoint.path, "auth"), text, "write `protocol: https`")
        return
    if endpoint.is_written("auth") and endpoint.get("protocol") != "https":
        text = f"this endpoint is {endpoint.get('protocol')}: every network on the way can read the passwords"
        fix = "write `protocol: https`, unless a load balancer in front of the nodes ends TLS"
        report.warn(endpoint.key_index("auth"), (*endpoint.path, "auth"), text, fix)
    _check_entry_counts(endpoint, report)
    if isinstance(auth, Draft):
        _check_auth(endpoint, auth, report)
    _check_canonical_host(endpoint, report)
    _check_redirects(endpoint, report)
    _check_headers(endpoint, report)
    _check_replies(endpoint, report)
    _check_cors(endpoint, report)
    _check_copied_headers(endpoint, report)
    _check_error_pages(endpoint, report)


def resolve_error_pages(endpoint: Draft, folders: Mapping[str, Mapping[str, str]], report: Report) -> None:
    """Replace the name of a folder by its pages, which the client has read: the node does not have the folder."""
    folder = endpoint.values.get("error_pages")
    if isinstance(folder, str):
        endpoint.values["error_pages"] = dict(folders.get(folder, {})) or INVALID
        if folder not in folders:
            text, fix = (
                f"the pages in the folder {folder} were not sent with the file",
                "write them here, as `404: …` and `5xx: …`",
            )
            report.error(endpoint.index("error_pages"), (*endpoint.path, "error_pages"), text, fix)


def _check_entry_counts(endpoint: Draft, report: Report) -> None:
    for (*parents, field), (limit, fix) in _MAX_ENTRIES.items():
        owner = endpoint.get(parents[0]) if parents else endpoint
        entries = owner.values.get(field) if isinstance(owner, Draft) else None
        if isinstance(owner, Draft) and isinstance(entries, tuple | dict) and len(entries) > limit:
            text = f"found {len(entries)} entries, at most {limit} are allowed"
            report.error(owner.index(field), (*endpoint.path, *parents, field), text, fix)


def _check_auth(endpoint: Draft, auth: Draft, report: Report) -> None:
    """Report what lets everybody in, or nobody."""
    prefix = endpoint.text("path") or "/"
    if path := next((path for path in _texts_of(auth, "except") if _is_below(prefix, path)), ""):
        text, fix = f"{path} covers all paths of the endpoint: no request needs a login", "name only the open paths"
        report.warn(auth.index("except"), (*auth.path, "except"), text, fix)
    if user := next(filter(is_pattern, _texts_of(auth, "users")), ""):
        text = f"{user} matches nobody: * is no wildcard here"
        fix = (
            f'write `"@{user.partition("@")[2].removeprefix("*.")}"` for all addresses of a domain, and each subdomain'
        )
        report.warn(auth.index("users"), (*auth.path, "users"), text, fix)
    callback = f"{prefix.rstrip('/')}{GATE_PATHS}callback"
    hidden = _texts_of(endpoint, "hidden") if auth.table.record is OidcAuth else ()
    if path := next((path for path in hidden if unquote(callback).startswith(unquote(path))), ""):
        text = f"{path} hides {callback}, to which the provider sends people: nobody can sign in"
        report.error(endpoint.index("hidden"), (*endpoint.path, "hidden"), text, f"remove {path} from `hidden`")


def _texts_of(draft: Draft, field: str) -> tuple[str, ...]:
    value = draft.values.get(field)
    return tuple(item for item in value if isinstance(item, str)) if isinstance(value, tuple) else ()


def _check_error_pages(endpoint: Draft, report: Report) -> None:
    pages = endpoint.get("error_pages")
    sizes = {}
    for status, page in pages.items() if isinstance(pages, dict) else ():
        if isinstance(page, str):
            sizes[status] = len(page.encode())
            if not page or sizes[status] > MAX_PAGE_BYTES or "\0" in page:
                text = f"the page for {status} has {sizes[status]} bytes" + (", some of them 0" if "\0" in page else "")
                fix = f"write 1 to {MAX_PAGE_BYTES} bytes of text; it can load images from another site"
                report.error(endpoint.index("error_pages"), (*endpoint.path, "error_pages", status), text, fix)
    if sum(sizes.values()) > _MAX_PAGES_BYTES:
        text, fix = f"the pages have {sum(sizes.values())} bytes", f"at most {_MAX_PAGES_BYTES} are allowed together"
        report.error(endpoint.index("error_pages"), (*endpoint.path, "error_pages"), text, fix)


def _check_canonical_host(endpoint: Draft, report: Report) -> None:
    canonical, hosts = endpoint.get("canonical_host"), endpoint.get("host")
    if not isinstance(canonical, str) or not isinstance(hosts, tuple):
        return
    is_served = canonical in hosts or any(host.startswith("*.") and canonical.endswith(host[1:]) for host in hosts)
    if not is_served or canonical.startswith("*"):
        text = f"found {canonical}, which is not one of the names in host"
        fix = f"write `host: [{canonical}, …]` with all names of the site" if not hosts else "write one of them"
        report.error(endpoint.index("canonical_host"), (*endpoint.path, "canonical_host"), text, fix)


def _check_redirects(endpoint: Draft, report: Report) -> None:
    found = endpoint.get("redirects")
    if not isinstance(found, dict) or any(value is INVALID for value in found.values()):
        return
    redirects = {source: cast(Redirect, build(value)) for source, value in found.items() if _is_valid(value)}
    path = (*endpoint.path, "redirects")
    if len(redirects) > _MAX_REDIRECTS:
        text = f"found {len(redirects)} redirects, at most {_MAX_REDIRECTS} are allowed"
        report.error(endpoint.index("redirects"), path, text, "write a prefix with /* for several of them")
        return
    prefix, table = endpoint.get("path"), RedirectTable(redirects)
    known: dict[str, bool] = {}
    for source, redirect in redirects.items():
        text = fix = ""
        if "*" in redirect.to and not source.endswith("/*"):
            text, fix = f"{redirect.to} has a *, but {source} has none", "add /* to the path, or remove the *"
        elif isinstance(prefix, str) and not _is_below(source, prefix):
            text = f"{source} is not below {prefix}, the path of this endpoint, which gets no such requests"
            fix = f"write it at the endpoint that serves {source.removesuffix('*')}"
        elif _is_endless(source, table, known):
            text, fix = f"{source} is redirected without end: {redirect.to} leads back to it", "correct one of them"
        if text:
            report.error(endpoint.index("redirects"), (*path, source), text, fix)


def _check_headers(endpoint: Draft, report: Report) -> None:
    """Check what the data plane limits: number and size of the headers, and that none is set twice."""
    for field in ("headers", "request_headers"):
        found = endpoint.get(field)
        if not isinstance(found, dict) or INVALID in found.values():
            continue
        names = [name.lower() for name in found]
        size = sum(len(name) + len(value) + 4 for name, value in found.items())
        text = fix = ""
        if len(set(names)) < len(names):
            counts = Counter(names)
            twice = next(name for name in found if counts[name.lower()] > 1)
            text, fix = f"{twice} is written twice, with different letter case", "remove one of them"
        elif len(names) > _MAX_HEADERS or size > _MAX_HEADER_BYTES:
            text = f"found {len(names)} headers with {size} characters"
            fix = f"write at most {_MAX_HEADERS} headers with {_MAX_HEADER_BYTES} characters together"
        elif field == "headers" and "strict-transport-security" in names and endpoint.child("tls_options").get("hsts"):
            text, fix = "Strict-Transport-Security is also set by hsts in tls_options", "remove one of them"
        if text:
            report.error(endpoint.index(field), (*endpoint.path, field), text, fix)
        for name, value in found.items() if field == "request_headers" else ():
            if name.lower() == "connection" and value.lower() != "close":
                # The path names the header, so that `convert` leaves out only this one
                text, fix = f"{name} is a header that the proxy sets itself", "remove it, or write `Connection: close`"
                report.error(endpoint.index(field), (*endpoint.path, field, name), text, fix)


def _check_replies(endpoint: Draft, report: Report) -> None:
    found, prefix = endpoint.get("respond"), endpoint.get("path")
    for path, reply in found.items() if isinstance(found, dict) else ():
        text = fix = ""
        if isinstance(reply, str) and (len(reply.encode()) > _MAX_REPLY_BYTES or "\0" in reply):
            text = f"the text of {path} is longer than {_MAX_REPLY_BYTES} bytes, or has a zero byte"
            fix = "serve it from a container"
        elif isinstance(prefix, str) and not _is_below(path, prefix):
            text = f"{path} is not below {prefix}, the path of this endpoint, which gets no such requests"
            fix = f"write it at the endpoint that serves {path}"
        if text:
            report.error(endpoint.index("respond"), (*endpoint.path, "respond", path), text, fix)


def _check_cors(endpoint: Draft, report: Report) -> None:
    found, path = endpoint.get("cors"), (*endpoint.path, "cors")
    cors = build(found) if _is_valid(found) else None
    if not isinstance(cors, Cors):
        return
    text = fix = ""
    if "*" in cors.origins and cors.credentials:
        text = 'found credentials with the origin "*": every site could act as the logged-in user'
        fix = "write the origins that may, or remove credentials"
    elif "*" in cors.origins and len(cors.origins) > 1:
        text, fix = 'found "*", which stands for all origins, beside others', "remove it, or the others"
    elif sum(map(len, (*cors.origins, *cors.methods, *cors.headers))) > _MAX_HEADER_BYTES:
        text, fix = "found too many origins, methods or headers", f"write at most {_MAX_HEADER_BYTES} characters"
    headers = endpoint.get("headers")
    names = [name.lower() for name in headers] if isinstance(headers, dict) else []
    if not text and "access-control-allow-origin" in names:
        text, fix = "Access-Control-Allow-Origin is also set by headers", "remove one of them"
    if text:
        report.error(endpoint.index("cors"), path, text, fix)


def _check_copied_headers(endpoint: Draft, report: Report) -> None:
    found, headers = endpoint.get("auth"), endpoint.get("request_headers")
    auth = build(found) if _is_valid(found) else None
    if not isinstance(auth, ForwardAuth | OidcAuth):
        return
    copied = auth.copied if isinstance(auth, ForwardAuth) else SIGNED_IN_HEADERS
    names = Counter(name.lower() for name in copied)
    own = {name.lower() for name in headers} if isinstance(headers, dict) else set()
    text = fix = ""
    if twice := next((name for name in copied if names[name.lower()] > 1 or name.lower() in own), ""):
        text, fix = f"{twice} is set twice, by auth and by request_headers or another letter case", "remove one of them"
    elif len(own) + len(names) > _MAX_HEADERS:
        text, fix = f"found {len(own) + len(names)} headers in copy and request_headers", f"at most {_MAX_HEADERS}"
    if text:
        path = (*endpoint.path, "auth", "copy") if isinstance(auth, ForwardAuth) else (*endpoint.path, "auth")
        report.error(endpoint.index("auth"), path, text, fix)


def _is_valid(value: object) -> bool:
    if isinstance(value, Draft):
        return all(value.get(field.name) is not INVALID for field in value.table.fields)  # also if one is missing
    return value is not INVALID


def _is_below(source: str, prefix: str) -> bool:
    return prefix == "/" or f"{source.removesuffix('*').rstrip('/')}/".startswith(f"{prefix}/")


def _is_endless(source: str, table: RedirectTable, known: dict[str, bool]) -> bool:
    """Return whether a request that follows the redirects from here returns to one of them.

    `known`: the result for each path that earlier calls have followed.
    """
    path, entries, paths, rewrites = source.replace("*", "x"), set(), [], 0
    while path not in known and rewrites <= _MAX_REWRITES:
        entry = table.find(path)
        if entry is None or entry in entries:
            known[path] = entry is not None
            break
        entries.add(entry)
        paths.append(path)
        redirect = table.redirects[entry]
        rewrites += "*" in redirect.to
        path = redirect_target(entry, redirect, path).partition("?")[0].partition("#")[0][:_COMPARED_CHARS]
    is_endless = known.get(path, False)
    known.update(dict.fromkeys(paths, is_endless))
    return is_endless
