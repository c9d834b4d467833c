"""Checks services against each other: dependencies that can be met, no cycles, and `extra_hosts` of existing
services."""

from zlayer.model.deployment import Dependency, ExtraHost, FixedScale
from zlayer.spec.document import Sequence
from zlayer.spec.mistakes import Report, did_you_mean, show_text, similar_words
from zlayer.spec.shapes import INVALID
from zlayer.spec.tables import Draft


def check_depends(services: dict[str, Draft], report: Report) -> None:
    """Check all dependencies. `services`: the services without syntax errors."""
    edges: dict[str, list[tuple[str, Draft]]] = {name: [] for name in services}
    for name, service in services.items():
        for dependency in service.drafts("depends"):
            other = dependency.text("service")
            if not other:
                continue
            if other == name:
                text = f"{name} depends on itself"
                report.error(dependency.index("service"), (*dependency.path, "service"), text, "write another service")
            elif other not in services:
                _report_unknown(other, dependency, services, report)
            else:
                _check_condition(dependency, other, services[other], report)
                edges[name].append((other, dependency))
    for cycle, dependency in _cycles(edges):
        text = f"the services wait for each other: {' -> '.join(cycle)}"
        report.error(
            dependency.index("service"), (*dependency.path, "service"), text, "remove one of these dependencies"
        )


def check_extra_hosts(services: dict[str, Draft], report: Report) -> None:
    """Check that each entry without an IP address names a service of the file that can be reached."""
    networks = {name: service.child("network") for name, service in services.items()}
    has_own = {
        name: not network.text("share") and network.child("overlays").child("service").get("enabled") is not False
        for name, network in networks.items()
    }
    for name, service in services.items():
        _check_closed_to(networks[name], has_own, report)
        found = service.get("extra_hosts")
        node = service.node.entries["extra_hosts"][1] if service.is_written("extra_hosts") and service.node else None
        if not isinstance(found, tuple) or not isinstance(node, Sequence):
            continue
        for place, (item, host) in enumerate(zip(node.items, found, strict=True)):
            if not isinstance(host, ExtraHost) or host.deployment or "." in host.ip or ":" in host.ip:
                continue
            if host.ip not in services:
                text, fix = f"{host.ip!r} is neither an IP address nor a service of this file", "write one of them"
            elif services[host.ip].get("rtype") in ("job", "cron"):
                text, fix = f"{host.ip} is a job or cron, which cannot be reached", "remove it"
            else:
                continue
            report.error(item.index, (*service.path, "extra_hosts", place), text, fix)


def _check_closed_to(network: Draft, has_own: dict[str, bool], report: Report) -> None:
    """A misspelled name, or a service without its own network, would leave the service open."""
    names = network.get("closed_to")
    for name in (name for name in names if name is not INVALID) if isinstance(names, tuple) else ():
        if name not in has_own:
            text, fix = f"there is no service {show_text(name)} in this file", "write the name of a service"
        elif not has_own[name]:
            text, fix = f"{name} has no network of its own", "name the service that has it, or enable its overlay"
        else:
            continue
        report.error(network.index("closed_to"), (*network.path, "closed_to"), text, fix)


def check_near(services: dict[str, Draft], report: Report) -> None:
    """Check `placement.near`: services of the file that do not wait for each other's replicas."""
    edges: dict[str, list[tuple[str, Draft]]] = {name: [] for name in services}
    for name, service in services.items():
        placement = service.child("placement")
        near = placement.get("near")
        for other in near if isinstance(near, tuple) else ():
            if other is INVALID:
                continue
            if other not in services or services[other].get("rtype") in ("job", "cron"):
                text = f"there is no service {show_text(other)} in this file"
                fix = "write the name of another service of this file"
                report.error(placement.index("near"), (*placement.path, "near"), text, fix)
            else:
                edges[name].append((other, placement))
    for cycle, placement in _cycles(edges):
        text = f"no replica could be the first: {' needs '.join(cycle)}"
        report.error(placement.index("near"), (*placement.path, "near"), text, "remove one of these")


def check_shared_networks(services: dict[str, Draft], report: Report) -> None:
    """Check `network.share`, and set what follows from it: the scale, and that the other service starts first."""
    for name, service in services.items():
        network = service.child("network")
        other = network.text("share")
        if not other:
            continue
        owner = services.get(other)
        if owner is None or owner.get("rtype") in ("job", "cron") or other == name:
            text, fix = f"there is no other service {show_text(other)} in this file", "write the name of a service"
        elif owner.child("network").get("host") is True or owner.child("network").text("share"):
            text, fix = f"{other} itself has no own network", "name the service that has it"
        elif network.get("host") is True:
            text, fix = "a container has either the network of the node or that of a service", "remove host or share"
        elif service.get("rtype") in ("job", "cron"):
            text, fix = "only for rtype: service", "remove it"
        elif service.is_written("scale") and not _is_one(service.variant("scale")):
            text, fix = f"the number of replicas is that of {other}", "remove scale"
        else:
            if not service.is_written("scale"):
                service.filled["scale"] = FixedScale(replicas=1)  # until a controller has set the number
            if not service.is_written("depends"):
                service.filled["depends"] = (Dependency(service=other, condition="started"),)
            continue
        report.error(network.index("share"), (*network.path, "share"), text, fix)


def _is_one(scale: Draft | None) -> bool:
    return scale is not None and scale.table.record is FixedScale and scale.get("replicas") == 1


def _report_unknown(other: str, dependency: Draft, services: dict[str, Draft], report: Report) -> None:
    close = did_you_mean(other, tuple(services))
    text = f"there is no service {show_text(other)} in this file"
    if not close and (names := similar_words(other, tuple(services))):
        text += f", expected one of {names}"
    fix = f"did you mean {close}?" if close else "correct the name, or add the service"
    report.error(dependency.index("service"), (*dependency.path, "service"), text, fix)


def _check_condition(dependency: Draft, other: str, target: Draft, report: Report) -> None:
    condition, rtype = dependency.get("condition"), target.get("rtype")
    if condition is INVALID or rtype is INVALID:
        return
    why, fix = "", ""
    if rtype == "cron":
        why, fix = f"{other} is a cron, which other services cannot wait for", "remove the dependency"
    elif condition == "completed" and rtype != "job" and target.get("restart") == "always":
        why, fix = f"found completed, but {other} is a service, which does not end", "write `healthy` or `started`"
    elif condition == "completed" and target.child("job").get("on_deploy") == "register":
        why, fix = f"{other} has `on_deploy: register`, so a deploy never runs it", "remove on_deploy there"
    elif condition in ("healthy", "ready") and rtype == "job":
        note = "" if dependency.is_written("condition") else " (the default)"
        why, fix = (
            f"found {condition}{note}, but {other} is a job, which ends",
            "write `condition: completed` or `condition: started`",
        )
    elif condition == "ready" and target.get("endpoints") == () and not target.has_unknown_keys:
        why, fix = f"found ready, but {other} has no endpoint for the proxy", "write `healthy`"
    if why:
        field = "condition" if dependency.is_written("condition") and rtype != "cron" else "service"
        report.error(dependency.index(field), (*dependency.path, field), why, fix)


def _cycles(edges: dict[str, list[tuple[str, Draft]]]) -> list[tuple[list[str], Draft]]:
    """Return each cycle with the dependency that closes it. Depth first, without recursion, because chains may be
    long."""
    found: list[tuple[list[str], Draft]] = []
    done: set[str] = set()
    for start in edges:
        if start in done:
            continue
        trail: list[str] = [start]
        on_trail = {start}
        waiting = [iter(edges[start])]
        while waiting:
            step = next(waiting[-1], None)
            if step is None:
                waiting.pop()
                ended = trail.pop()
                on_trail.discard(ended)
                done.add(ended)
                continue
            other, dependency = step
            if other in on_trail:
                found.append(([*trail[trail.index(other) :], other], dependency))
            elif other not in done:
                trail.append(other)
                on_trail.add(other)
                waiting.append(iter(edges[other]))
    return found
