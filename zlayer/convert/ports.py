"""Creates endpoints for `ports`, `expose`, and ports that other services use. Other ports cannot be reached on
zlayer."""

import ipaddress
import re
from collections.abc import Iterable, Iterator

import msgspec

from zlayer.convert.command_kind import has_own_command, is_client
from zlayer.convert.compose_tree import Item
from zlayer.convert.image_ports import last_part, server_port, usual_port
from zlayer.convert.service_draft import ServiceDraft
from zlayer.convert.service_names import is_named
from zlayer.spec import translate

_RANGE = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?")
_COMMAND_PORT = re.compile(r"(?:0\.0\.0\.0:|(?:--port|--bind|-p|-b)[= ](?:[\w.]*:)?)([0-9]{2,5})\b")
_HEALTH_PORT = re.compile(r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0)[\"',:\s]+([0-9]{2,5})\b")
_MAX_PORTS = 50  # maximum number of ports in one range
_EVERYWHERE = ("", "0.0.0.0", "::")  # noqa: S104  # compared, not bound
_PORT_MAX = 65535

# Further ports that clients or the other servers of a cluster use without writing them
_MORE_PORTS = {"clickhouse-server": (9000,), "minio": (9000,)}
_PEER_PORTS = {
    "elasticsearch": (9300,), "opensearch": (9300,), "cassandra": (7000,), "zookeeper": (2888, 3888), "etcd": (2380,),
    "rabbitmq": (4369, 25672), "nats": (6222,),
}  # fmt: skip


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
    for item in expose.items if expose else ():
        for inner in _short(draft, item, "expose"):
            _add(draft, msgspec.structs.replace(inner, published=None))


def add_called_ports(draft: ServiceDraft, texts: Iterable[str], *, is_needed: bool) -> None:
    """Add endpoints for ports that occur in the texts of other services. `is_needed`: other services depend on this
    one, so it probably has a port.

    A service without endpoints needs none: its name leads to the container. One with endpoints needs all of its ports
    there.
    """
    if draft.is_job or _is_on_host(draft):
        return
    names = sorted({draft.name, *draft.aliases}, key=len, reverse=True)
    called = re.compile(rf"(?<![\w.-])(?:{'|'.join(map(re.escape, names))}):([0-9]{{2,5}})(?![0-9])")
    texts = [*texts]
    found = {int(port) for text in texts for port in called.findall(text)}
    for port in sorted(port for port in found if port <= _PORT_MAX):
        _add(draft, Port(port, "tcp", draft.compose))
    if not draft.fields.get("endpoints"):
        is_called = is_needed or is_named(draft.old_name, texts)
        own = health_port(draft) or (_configured_port(draft) if is_called or not has_own_command(draft) else None)
        image = str(draft.fields.get("image", {}).get("name", ""))
        usual = own or (None if is_client(draft) else server_port(image))
        if usual is None:
            return
        _add(draft, Port(usual, "tcp", draft.compose))
    program = last_part(str(draft.fields.get("image", {}).get("name", "")))
    images = [one.map["image"].text for one in draft.project.services.values() if "image" in one.map]
    has_peers = sum(f"/{image}".rpartition("/")[2].startswith(program) for image in images) > 1
    for port in (*_MORE_PORTS.get(program, ()), *(_PEER_PORTS.get(program, ()) if has_peers else ())):
        _add(draft, Port(port, "tcp", draft.compose))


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


def health_port(draft: ServiceDraft) -> int | None:
    """Return the port in the health check, on which the service certainly listens."""
    test = draft.compose.map.get("healthcheck", Item({})).map.get("test", Item(None))
    match = _HEALTH_PORT.search(" ".join(item.text for item in test.items))
    return _number(match[1]) if match else None


def _configured_port(draft: ServiceDraft) -> int | None:
    """Return the port in the command or the variable PORT, or the one that the Dockerfile exposes.

    Several services may share command, variables and Dockerfile, although only one of them listens.
    """
    command = draft.fields.get("command", {})
    match = _COMMAND_PORT.search(" ".join([*command.get("entrypoint", ()), *command.get("args", ())]))
    port = match[1] if match else str(draft.fields.get("env", {}).get("PORT", ""))
    return _number(port) or (draft.exposed[0] if draft.exposed else None)


def _number(text: str) -> int | None:
    return int(text) if text.isdigit() and 0 < int(text) <= _PORT_MAX else None


def default_port(draft: ServiceDraft) -> int | None:
    """Return the port of the image's program if the service certainly listens, or None."""
    return usual_port(str(draft.fields.get("image", {}).get("name", "")))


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
    """Add an endpoint for a port of the container. Each additional published port gets another endpoint."""
    endpoints = draft.fields.get("endpoints", [])
    known = [
        endpoint
        for endpoint in endpoints
        if endpoint["port"] == port.port and (endpoint["protocol"] == "udp") == (port.kind == "udp")
    ]
    if known and port.published is None:
        if all(one["protocol"] == "https" and not {"tls", "upstream"} & one.keys() for one in known):
            # The node ends TLS there also for containers, which have always called this port without it
            draft.add_item("endpoints", {"name": f"http-{port.port}", "protocol": "http", "port": port.port}, port.item)
        return
    is_web = port.kind == "tcp" and port.published is not None and port.port in translate.WEB_PORTS
    is_web = is_web and "fpm" not in str(draft.fields.get("image", {}).get("name", ""))
    kind = "http" if is_web else port.kind
    name = f"{kind}-{port.port}" + (f"-{len(known) + 1}" if known else "")
    found: dict[str, object] = {"name": name, "protocol": kind, "port": port.port}
    if port.published is not None:
        listen = f"{port.address}:{port.published}" if port.address else port.published
        found |= {"expose": "public", "listen": listen}
    draft.add_item("endpoints", found, port.item)
