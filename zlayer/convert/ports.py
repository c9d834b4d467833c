"""Creates the endpoints for `ports`, which forward bytes, and for `expose` and databases."""

import ipaddress
import re
from collections.abc import Iterator

import msgspec

from zlayer.convert.compose_tree import Item
from zlayer.convert.service_draft import ServiceDraft
from zlayer.model.storage.database_ports import database_port

_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_SERVER_COMMAND = re.compile(
    r"$|-|(?:.*entrypoint\S* )?postgres\b|.*\b(?:mysqld|mariadbd|mongod|\w+-server)\b", re.DOTALL
)
_MAX_PORTS = 200  # in one range; each takes two of the proxy's 1028 listeners
_EVERYWHERE = ("", "0.0.0.0", "::")  # noqa: S104  # compared, not bound
_PORT_MAX = 65535


class Port(msgspec.Struct, frozen=True):
    """A port of a container, with the port on the machine if it is published."""

    port: int
    kind: str
    item: Item
    published: int | None = None
    address: str = ""  # the only address of the machine on which it is published; empty: all


def add_endpoints(draft: ServiceDraft) -> None:
    """Add endpoints for the service's own keys. With `network_mode: host`, the program listens on the machine's own
    addresses, and compose ignores `ports`."""
    if _is_on_host(draft):
        return
    for port in _ports(draft):
        _add(draft, port)
    expose = draft.get("expose")
    for item in (item for item in (expose.items if expose else ()) if "-" not in item.text):  # a range needs none
        for inner in _short(draft, item, "expose"):
            if inner.kind == "tcp":
                _add(draft, msgspec.structs.replace(inner, published=None))


def add_database_endpoint(draft: ServiceDraft) -> None:
    """Add an endpoint for a database's usual port: connections wait there during an update. A wrong one does no harm,
    since the service's name leads to every port."""
    port, command = database_port(draft.fields["image"]["name"]), draft.fields.get("command", {})
    is_server = _SERVER_COMMAND.match(" ".join((*command.get("entrypoint", ()), *command.get("args", ()))))
    inner = [one["port"] for one in draft.fields.get("endpoints", ()) if "expose" not in one]
    if port is not None and port not in inner and is_server and not _is_on_host(draft):
        _append(draft, Port(port, "tcp", draft.compose))


def allow_slow_responses(draft: ServiceDraft) -> None:
    """Let responses begin late, such as that to a large `git push`. Docker, Traefik and Caddy have no such limit."""
    for endpoint in draft.fields.get("endpoints", ()):
        if endpoint["protocol"] in ("http", "https") and endpoint.get("tls") != "passthrough":
            endpoint.setdefault("timeouts", {"request": "1h"})


def published_at(draft: ServiceDraft, port: int) -> str | None:
    """Return the published PORT or ADDRESS:PORT of a container's port, or None."""
    if _is_on_host(draft):
        return str(port)
    endpoints = [
        endpoint
        for endpoint in draft.fields.get("endpoints", ())
        if endpoint["port"] == port and endpoint["protocol"] != "udp"
    ]
    found = [str(one["listen"]) for one in endpoints if "listen" in one]
    return str(port) if str(port) in found else next(iter(found), None)


def _is_on_host(draft: ServiceDraft) -> bool:
    mode = draft.get("network_mode")
    return mode is not None and mode.text == "host"


def _ports(draft: ServiceDraft) -> Iterator[Port]:
    ports = draft.get("ports")
    for item in ports.items if ports else ():
        if item.map:
            yield from _long(draft, item)
        else:
            yield from _short(draft, item, "ports")


def _short(draft: ServiceDraft, item: Item, key: str) -> list[Port]:
    """Parse `ADDRESS:PUBLISHED:PORT/PROTOCOL` as Docker does: IPv6 addresses need no brackets."""
    text, _, kind = item.text.partition("/")
    ip, published, port = ["", "", *text.rsplit(":", 2)][-3:]
    return _ports_of(draft, item, key, (ip, published, port, kind))


def _long(draft: ServiceDraft, item: Item) -> list[Port]:
    names = ("host_ip", "published", "target", "protocol")
    ip, published, port, kind = (item.map.get(name, Item(None)).text for name in names)
    return _ports_of(draft, item, "ports", (ip, published, port, kind))


def _ports_of(draft: ServiceDraft, item: Item, key: str, parts: tuple[str, str, str, str]) -> list[Port]:
    ip, published, port, kind = parts
    shown = item.text or f"{published}:{port}".lstrip(":")
    try:
        address = _address(ip)
        kind = kind.lower() or "tcp"
        inner, outer = _range(port), _range(published) if published else []
        if kind not in ("tcp", "udp"):
            raise ValueError(f"{kind} is neither tcp nor udp")
        if outer and len(inner) > 1 and len(outer) != len(inner):
            raise ValueError("its ranges differ in length")
        if len(inner) > _MAX_PORTS:
            raise ValueError(f"it has more than {_MAX_PORTS} ports; `network: {{host: true}}` opens them all")
    except ValueError as exc:
        draft.add_remark(item, key, f"{shown} was left out: {exc}")
        return []
    if len(outer) > len(inner):
        text = f"{shown} means any free port of {published}: the endpoint uses port {outer[0]}"
        draft.add_remark(item, key, text)
    if key == "ports" and not outer:
        text = f"port {shown} was published on a random port; now only containers reach it. To publish it, add listen"
        draft.add_remark(item, key, f"{text} and expose: public")
    return [
        Port(one, kind, item, outer[at] if outer else None, address if outer else "") for at, one in enumerate(inner)
    ]


def _address(text: str) -> str:
    """Return the address in the form of `listen`, or "" for all addresses. Raises ValueError."""
    if text.strip("[]") in _EVERYWHERE:
        return ""
    found = ipaddress.ip_address("127.0.0.1" if text == "localhost" else text.strip("[]"))
    return f"[{found}]" if found.version == 6 else str(found)


def _range(text: str) -> range:
    """Return the ports of `80` or `8000-8010`. Raises ValueError."""
    match = _RANGE.fullmatch(text.strip())
    found = range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)
    if not found or found[0] < 1 or found[-1] > _PORT_MAX:
        raise ValueError(f"{text or 'an empty text'} is not a port")
    return found


def _add(draft: ServiceDraft, port: Port) -> None:
    """Add an endpoint for each published port, and one for a port that is not published."""
    if port.published is not None or not _endpoints_of(draft, port):
        _append(draft, port)


def _append(draft: ServiceDraft, port: Port) -> None:
    count = len(_endpoints_of(draft, port))
    name = f"{port.kind}-{port.port}" + (f"-{count + 1}" if count else "")
    found: dict[str, object] = {"name": name, "protocol": port.kind, "port": port.port}
    if port.published is not None:
        found |= {"expose": "public", "listen": f"{port.address}:{port.published}" if port.address else port.published}
    draft.add_item("endpoints", found, port.item)


def _endpoints_of(draft: ServiceDraft, port: Port) -> list[dict[str, object]]:
    same = (one for one in draft.fields.get("endpoints", ()) if one["port"] == port.port)
    return [one for one in same if (one["protocol"] == "udp") == (port.kind == "udp")]
