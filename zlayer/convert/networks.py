"""Converts the networks of compose files. A deployment has one network, in which rules keep services apart."""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence

from zlayer.convert.compose_tree import Item
from zlayer.convert.image_ports import default_port
from zlayer.convert.project import Project
from zlayer.convert.remarks import Remark
from zlayer.convert.service_draft import ServiceDraft, deployment_name, service_name
from zlayer.errors import SpecError

_ADDRESSES = ("ipv4_address", "ipv6_address")
_HOST = re.compile(r"[A-Za-z][A-Za-z0-9_-]*")
_CALLED = re.compile(rf"(?:^|//|@|,)({_HOST.pattern})(?=:\d{{2,5}}(?:\D|$)|/)")  # also in postgres://user:pw@HOST/name


def enforce_networks(project: Project, drafts: Sequence[ServiceDraft]) -> None:
    """Close each service to those without a common network, and keep those on internal networks from the internet.
    Raises SpecError as `_check_addresses` does."""
    internal = {name for name, one in project.networks.items() if one.map.get("internal", Item(False)).text == "true"}
    own = [draft for draft in drafts if not {"host", "share"} & draft.fields.get("network", {}).keys()]
    joined = {draft.name: {*_names(draft)} for draft in own if _names(draft)}
    for draft in own:
        _check_addresses(draft, drafts)
        item, names = draft.get("networks") or draft.get("network_mode") or draft.compose, {*_names(draft)}
        if not names:
            draft.set_field("network.overlays", {name: {"enabled": False} for name in ("service", "global")}, item)
        elif strangers := [name for name, others in joined.items() if names.isdisjoint(others)]:
            draft.set_field("network.closed_to", strangers, item)
        if names <= internal:
            draft.set_field("network.internet", False, item)
            for endpoint in draft.fields.get("endpoints", ()):
                if endpoint["protocol"] in ("tcp", "udp") and (listen := endpoint.pop("listen", None)) is not None:
                    del endpoint["expose"]
                    draft.add_remark(item, "ports", f"{listen} is not published: Docker needs an outer network for it")


def _check_addresses(draft: ServiceDraft, drafts: Sequence[ServiceDraft]) -> None:
    """Remark on fixed addresses and name servers. Raise SpecError if a project that is about to be deployed calls a
    fixed address: its services would not find each other. `zlayer convert` writes a file to edit, and refuses none."""
    why = "containers have no fixed address; reach the service by its name"
    for item in (one.map[key] for one in _networks(draft) for key in _ADDRESSES if key in one.map):
        if draft.project.direct is not None and item.text and (caller := _find_caller(item.text, drafts)):
            what, where = f"networks of {draft.old_name} cannot be deployed", f"{item.source}:{item.line}"
            fix = f"write {draft.name} in the place of {item.text} in the service {caller}"
            raise SpecError(what, where=where, why=why, fix=fix)
        draft.add_remark(item, "networks", f"left out: {why}")
    if (servers := draft.get("dns")) is not None and servers.items:
        text = "left out: the node's DNS service forwards queries to the machine's name servers"
        draft.add_remark(servers, "dns", text)


def _find_caller(address: str, drafts: Sequence[ServiceDraft]) -> str:
    """Return a service that names the address in a field, a mounted text or `dns`; empty: none does."""
    pattern = re.compile(rf"(?<![0-9.]){re.escape(address)}(?![0-9a-f]|\.[0-9])", re.IGNORECASE)
    texts = ((one.old_name, f"{one.fields} {one.texts} {(one.get('dns') or Item(None)).plain}") for one in drafts)
    return next((name for name, text in texts if pattern.search(text)), "")


def open_external_networks(project: Project, drafts: Sequence[ServiceDraft]) -> None:
    """Keep the names of other projects' services on external networks working, if the network's name contains its
    project (`infra_default`), and open services on such networks to other deployments."""
    external = {
        name: _real_name(name, declared) for name, declared in project.networks.items() if _is_external(declared)
    }
    known = {alias for draft in drafts for alias in (draft.name, *draft.aliases)} | {"localhost"}
    for draft in drafts:
        networks = [external[name] for name in _names(draft) if name in external]
        if networks and not draft.fields.get("endpoints") and (port := default_port(draft)) is not None:
            draft.add_item("endpoints", {"name": f"tcp-{port}", "protocol": "tcp", "port": port}, draft.compose)
        endpoints = draft.fields.get("endpoints", ())
        if networks and not any(endpoint.get("expose") == "public" for endpoint in endpoints):
            for endpoint in endpoints:
                endpoint["expose"] = "cluster"
        owner = next((name.removesuffix("_default") for name in networks if name.endswith("_default")), "")
        for host in dict.fromkeys(_called_hosts(draft)) if owner else ():
            if host not in known:
                line = f"{host}:{service_name(host)}.{deployment_name(owner)}"
                draft.add_item("extra_hosts", line, draft.compose.map["networks"])


def _called_hosts(draft: ServiceDraft) -> Iterator[str]:
    """Yield the host names without dots in the service's variables: in URLs, before ports, and in NAME_HOST."""
    for name, text in draft.fields.get("env", {}).items():
        if name.upper().endswith("HOST") and _HOST.fullmatch(text):
            yield text
        yield from (match[1] for match in _CALLED.finditer(text))


def _is_external(declared: Item) -> bool:
    external = declared.map.get("external", Item(value=False))
    return external.text == "true" or bool(external.map)


def _real_name(name: str, declared: Item) -> str:
    holder = declared.map.get("external", Item({})).map or declared.map
    return holder["name"].text if "name" in holder else name


def network_remarks(project: Project, drafts: Sequence[ServiceDraft]) -> Iterator[Remark]:
    """Yield what changes for services on external networks."""
    used = {name: [one.old_name for one in drafts if name in _names(one)] for name in project.networks}
    for name, declared in project.networks.items():
        if used[name] and _is_external(declared):
            text = (
                f"to reach services of other projects on {name}, use SERVICE.DEPLOYMENT.zlayer.internal, or "
                '`extra_hosts: ["NAME:SERVICE.DEPLOYMENT"]`, and write `expose: cluster` at their endpoints'
            )
            yield Remark(declared.source, declared.line, f"networks.{name}", text)
    for draft in drafts:
        links = draft.get("external_links")
        for link in links.items if links else ():
            name, _, alias = link.text.partition(":")
            text = (
                f"{alias or name} was left out: use {service_name(name)}.DEPLOYMENT.zlayer.internal, and write "
                "`expose: cluster` at that service's endpoint"
            )
            yield Remark(link.source, link.line, f"services.{draft.old_name}.external_links", text)


def _networks(draft: ServiceDraft) -> Iterable[Item]:
    networks = draft.get("networks")
    return networks.map.values() if networks else ()


def _names(draft: ServiceDraft) -> Collection[str]:
    """Return the service's networks; without any, it is on the project's default one."""
    networks, mode = draft.get("networks"), draft.get("network_mode")
    if mode is not None and mode.text == "none":
        return ()
    return networks.map if networks and networks.map else ("default",)
