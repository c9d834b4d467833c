"""Checks the fields of one service against each other, and sets defaults that depend on other fields."""

import posixpath

import msgspec

from zlayer.config import Config
from zlayer.errors import ReferenceInvalidError
from zlayer.model.databases import OWN_FOLDERS
from zlayer.model.deployment import (
    HTTP_PROTOCOLS,
    TCP_PROTOCOLS,
    AdaptiveScale,
    CommandCheck,
    FixedScale,
    HttpCheck,
    PerNodeScale,
    TcpCheck,
)
from zlayer.spec.cron import shortest_interval_s
from zlayer.spec.document import Scalar
from zlayer.spec.fields_service import CRON_ONLY, JOB_KINDS, SERVICE_ONLY
from zlayer.spec.flow import format_entry_example
from zlayer.spec.mistakes import Report
from zlayer.spec.reference import parse_reference
from zlayer.spec.rules_sleep import check_sleep
from zlayer.spec.rules_standby import check_standby, is_streaming
from zlayer.spec.shapes import INVALID
from zlayer.spec.tables import Draft

_OWN_DIRS = (Config().data_dir, Config().run_dir, Config().config_dir)
_MIN_CRON_INTERVAL_S = 10  # more frequent runs cause a warning; each run takes about ten writes to the store
_MIN_VOLUME_BYTES = 1 << 20  # ext4 itself needs about 100 KiB


def check_service(service: Draft, report: Report) -> None:
    """Check one service, and set its dependent defaults."""
    _check_kind(service, report)
    _check_command(service, report)
    _check_mounts(service, report)
    _check_scale(service, report)
    check_standby(service, report)
    check_sleep(service, report)
    _check_single_writer(service, report)
    _fill_docker_defaults(service)
    _check_update(service, report)
    _check_health(service, report)
    _check_steps(service, report)
    _check_capabilities(service, report)
    _check_reserve(service, report)
    _check_host_network(service, report)
    _check_protections(service, report)


def resolve_layout(image: Draft, folder: str, report: Report) -> None:
    """Make the path of a local layout absolute, because the node that reads it does not know the file's folder."""
    name = image.text("name")
    reference = parse_reference(name) if name.startswith(("oci:", "oci-archive:")) else None
    if reference is None or reference.path.startswith("/"):
        return
    why, fix = "a relative path, but the folder of the file is unknown", "write the absolute path"
    if folder:
        found = str(msgspec.structs.replace(reference, path=posixpath.normpath(posixpath.join(folder, reference.path))))
        try:
            parse_reference(found)
        except ReferenceInvalidError as exc:
            why, fix = f"a path relative to {folder}: {exc.why}", "move the layout to another folder"
        else:
            image.values["name"] = found
            return
    report.error(image.index("name"), (*image.path, "name"), f"found {why}", fix)


def _check_kind(service: Draft, report: Report) -> None:
    rtype = service.get("rtype")
    if rtype is INVALID:
        return
    if rtype in JOB_KINDS:
        for name in SERVICE_ONLY:
            if service.is_written(name):
                text = f"{name} is only for rtype: service; this is a {rtype}, whose runs end"
                fix = "remove it; the key job has retries, timeout and parallelism"
                report.error(service.key_index(name), (*service.path, name), text, fix)
        _check_runs(service, report)
    elif service.is_written("job"):
        text = "job is only for rtype: job and cron; this is a service"
        report.error(service.key_index("job"), (*service.path, "job"), text, "write `rtype: job`, or remove it")
    if rtype == "cron":
        if not service.is_written("schedule"):
            text = "the key schedule is missing; rtype: cron needs it"
            report.error(service.at, (*service.path, "schedule"), text, 'add e.g. `schedule: "30 2 * * *"`')
        elif (
            service.text("schedule")
            and (interval_s := shortest_interval_s(service.text("schedule"))) < _MIN_CRON_INTERVAL_S
        ):
            text = f"a run every {interval_s:g} s keeps the node busy with starting containers"
            report.warn(
                service.index("schedule"),
                (*service.path, "schedule"),
                text,
                "use a service that waits between its tasks",
            )
        return
    fix = "write `rtype: cron`, or remove it" if service.is_written("schedule") else "remove it"
    for name in CRON_ONLY:
        if service.is_written(name):
            text = f"{name} is only for rtype: cron; this is a {rtype}"
            report.error(service.key_index(name), (*service.path, name), text, fix)


def _check_runs(service: Draft, report: Report) -> None:
    """Check that a singleton's runs have one container."""
    job, parallelism = service.child("job"), service.child("job").get("parallelism")
    if service.child("placement").get("singleton") is True and isinstance(parallelism, int) and parallelism > 1:
        text = f"found {parallelism}; placement.singleton allows only 1"
        report.error(job.index("parallelism"), (*job.path, "parallelism"), text, "write 1, or remove singleton")


def _check_command(service: Draft, report: Report) -> None:
    command = service.child("command")
    if command.get("entrypoint") == () and command.get("args") == ():
        text = "entrypoint and args are both empty, so nothing would run"
        report.error(command.index("args"), (*command.path, "args"), text, "write the program to run in one of them")


def _check_mounts(service: Draft, report: Report) -> None:
    """Check that each file and volume has exactly one source, and that no two mounts have the same target."""
    mounts = [*service.drafts("files"), *service.drafts("volumes")]
    for draft in mounts:
        own = "source" if draft.is_written("source") else "name"
        _check_one_kind(draft, ("secret", "content") if draft.path[-2] == "files" else (own, "host", "tmpfs"), report)
    targets: dict[object, str] = {}
    for draft in sorted(mounts, key=lambda draft: draft.index("target")):
        target = draft.get("target")
        if target is INVALID:
            continue
        if target in targets:
            text = f"{target} is already the target of {targets[target]}"
            report.error(draft.index("target"), (*draft.path, "target"), text, "choose another target")
        else:
            targets[target] = f"{draft.path[-2]}[{draft.path[-1]}]"
    for volume in service.drafts("volumes"):
        _check_volume(volume, report)


def _check_one_kind(draft: Draft, kinds: tuple[str, ...], report: Report) -> None:
    written = [kind for kind in kinds if draft.is_written(kind)]
    words = " or ".join(kinds)
    if not written and not draft.has_unknown_keys:
        text = f"expected exactly one of {' '.join(kinds)}, found none"
        report.error(draft.at, draft.path, text, f"add {words}")
    for kind in written[1:]:
        text = f"expected exactly one of {' '.join(kinds)}, found {written[0]} and {kind}"
        report.error(draft.key_index(kind), (*draft.path, kind), text, "remove one of them")


def _check_volume(volume: Draft, report: Report) -> None:
    if volume.get("tmpfs") is False and volume.is_written("tmpfs"):
        text = "found the boolean false, expected true"
        report.error(
            volume.index("tmpfs"), (*volume.path, "tmpfs"), text, "write `tmpfs: true`, or name or host instead of it"
        )
    for field, needed in (("subpath", "name"), ("image", "source")):
        if volume.is_written(field) and not volume.is_written(needed):
            report.error(volume.key_index(field), (*volume.path, field), f"{field} needs {needed}", "remove it")
    is_written_data = volume.get("read_only") is False and volume.text("target").removesuffix("/data") in OWN_FOLDERS
    if volume.is_written("subpath") and is_written_data:
        text = "a restore or an upgrade replaces the whole volume of a database"
        report.error(volume.key_index("subpath"), (*volume.path, "subpath"), text, "give the database its own volume")
    host = volume.text("host")
    if volume.is_written("host") and volume.is_written("size"):
        text = "the size of a directory of the node cannot be limited"
        report.error(volume.key_index("size"), (*volume.path, "size"), text, "remove size, or use a named volume")
    if volume.get("backup") is False and not volume.is_written("host"):
        text = "only a directory of the node can stay out of backups"
        fix = "remove it; to back up nothing of the service, give that `backup: {schedule: never}`"
        report.error(volume.key_index("backup"), (*volume.path, "backup"), text, fix)
    for name in ("mode", "owner"):
        if volume.is_written(name) and not volume.is_written("tmpfs"):
            report.error(volume.key_index(name), (*volume.path, name), f"{name} is only for a tmpfs", "remove it")
    size = volume.get("size")
    if volume.is_written("name") and isinstance(size, int) and size < _MIN_VOLUME_BYTES:
        text = "too small for a file system, expected 1Mi or more"
        report.error(volume.index("size"), (*volume.path, "size"), text, "write `size: 1Mi` or more")
    for own in _OWN_DIRS if host else ():
        text = fix = ""
        if f"{host}/".startswith(f"{own}/"):
            text, fix = (
                f"{host} is in zlayer's own directory {own}, which can never be mounted",
                "use another directory",
            )
        elif f"{own}/".startswith(f"{host.rstrip('/')}/") and volume.get("read_only") is not True:
            text = f"{host} contains zlayer's own directory {own}, so containers cannot write there"
            fix = "add `read_only: true`, or use another directory"
        if text:
            report.error(volume.index("host"), (*volume.path, "host"), text, fix)
            return


def _check_scale(service: Draft, report: Report) -> None:
    scale = service.variant("scale")
    is_per_node = scale is not None and scale.table.record is PerNodeScale
    if is_per_node or (service.child("network").get("host") is True and service.get("rtype") not in JOB_KINDS):
        _check_per_node(service, "scale.mode is per_node" if is_per_node else "network.host is true", report)
    if scale is None or scale.table.record is not AdaptiveScale:
        return
    low, high = scale.get("min"), scale.get("max")
    if isinstance(low, int) and isinstance(high, int) and low > high:
        field = "min" if scale.is_written("min") else "max"
        other = "" if scale.is_written("min") and scale.is_written("max") else " (one of them is the default)"
        text = f"min {low} is above max {high}{other}"
        report.error(scale.index(field), (*scale.path, field), text, "raise max or lower min")
    _check_targets(service, scale.child("targets"), report)


def _check_per_node(service: Draft, why: str, report: Report) -> None:
    placement = service.child("placement")
    most = placement.get("max_per_node")
    if isinstance(most, int) and most != 1:
        text = f"found {most}, but {why}: each node has one replica"
        report.error(placement.index("max_per_node"), (*placement.path, "max_per_node"), text, "remove it")
    elif not placement.is_written("max_per_node"):
        service.fill_child("placement", "max_per_node", 1)


def _check_targets(service: Draft, targets: Draft, report: Report) -> None:
    """Report targets without anything to measure: the service would never scale, without a message."""
    if isinstance(targets.get("cpu"), int) and not service.child("resources").is_written("cpu"):
        text = "cpu is a percentage of the service's CPU limit, but it has none"
        report.error(targets.key_index("cpu"), (*targets.path, "cpu"), text, "write `resources: {cpu: 1}` beside scale")
    for name in ("rps", "concurrency"):
        if isinstance(targets.get(name), int) and not service.is_written("endpoints"):
            text = f"{name} counts requests to endpoints, but the service has none"
            fix = f"declare its endpoints, or remove {name}"
            report.error(targets.key_index(name), (*targets.path, name), text, fix)


def _check_single_writer(service: Draft, report: Report) -> None:
    """Singletons, and services whose replicas share a writable volume, have strategy recreate and at most one
    replica."""
    if service.get("rtype") in JOB_KINDS:
        return
    is_singleton, reason = _is_singleton(service), _single_writer(service)
    if not reason:
        return
    fix = "write `recreate`" if is_singleton else "write `recreate`, or per_replica: true on the volume"
    update = service.child("update")
    if update.is_written("strategy"):
        if update.get("strategy") == "rolling":
            text = f"found rolling, but {reason} allows only recreate"
            report.error(update.index("strategy"), (*update.path, "strategy"), text, fix)
    else:
        service.fill_child("update", "strategy", "recreate")
    scale = service.variant("scale")
    if scale is None:
        if not service.is_written("scale"):
            service.filled["scale"] = FixedScale(replicas=1)
        return
    most = scale.get("replicas") if scale.table.record is FixedScale else None
    allowed = "fixed with 1 replica" if is_singleton else "fixed with at most 1 replica, or adaptive with max: 1"
    if scale.table.record is AdaptiveScale and not is_singleton:
        most = scale.get("max")
    if most is INVALID or most == 1 or (most == 0 and not is_singleton):
        return
    found = f"{scale.table.title.lower()}" + (f" up to {most}" if isinstance(most, int) else "")
    text = f"found {found}, but {reason} allows only {allowed}"
    report.error(scale.at, scale.path, text, "write `scale: {mode: fixed, replicas: 1}`, or remove scale")


def _fill_docker_defaults(service: Draft) -> None:
    """Only a service with a host overlaps in an update: two schedulers or bots would do their work twice."""
    if service.get("like_docker") is not True or service.get("rtype") in JOB_KINDS:
        return
    if not service.is_written("scale"):
        service.filled["scale"] = FixedScale(replicas=1)
    update = service.child("update")
    if not (_has_public_http(service) or any(map(update.is_written, ("strategy", "canary", "max_parallel")))):
        service.fill_child("update", "strategy", "recreate")


def _has_public_http(service: Draft) -> bool:
    endpoints = service.drafts("endpoints")
    return any(one.get("protocol") in HTTP_PROTOCOLS and one.get("expose") == "public" for one in endpoints)


def _check_protections(service: Draft, report: Report) -> None:
    """Report protections that a container without its own network would not get."""
    network = service.child("network")
    is_enclosed = network.get("internet") is False
    for name in ("internet",) * is_enclosed + ("closed_to",) * (network.get("closed_to") not in ((), INVALID)):
        if network.get("host") is True or network.text("share"):
            text = f"{name} has no effect on a container without its own network"
            report.error(network.key_index(name), (*network.path, name), text, "remove it, or host and share")
    if is_enclosed and network.get("host_ports") not in ((), INVALID):
        text = "with `internet: false`, the container reaches only its deployment"
        report.error(network.key_index("host_ports"), (*network.path, "host_ports"), text, "remove one of them")


def _is_singleton(service: Draft) -> bool:
    return is_streaming(service) or service.child("placement").get("singleton") is True


def _single_writer(service: Draft) -> str:
    """Return why only one replica may run at a time, or "" if several may."""
    if _is_singleton(service):
        return "standby" if is_streaming(service) else "placement.singleton"
    scale = service.variant("scale")
    is_per_node = scale is not None and scale.table.record is PerNodeScale  # then each node's folder has one writer
    volumes = [volume for volume in service.drafts("volumes") if not (is_per_node and volume.is_written("host"))]
    shared = next((volume for volume in volumes if _is_shared_writable(volume)), None)
    return _name_of(shared) if shared is not None else ""


def _is_shared_writable(volume: Draft) -> bool:
    is_place = any(map(volume.is_written, ("name", "source", "host")))
    return is_place and all(volume.get(field) is False for field in ("read_only", "per_replica", "shared"))


def _name_of(volume: Draft) -> str:
    """Describe a volume by its target, or by its index if the target is invalid."""
    target = volume.text("target")
    return f"the writable volume at {target}" if target else f"the writable volume volumes[{volume.path[-1]}]"


def _check_update(service: Draft, report: Report) -> None:
    update = service.child("update")
    least, deadline = update.get("min_healthy_time"), update.get("healthy_deadline")
    if isinstance(least, float) and isinstance(deadline, float) and least > deadline:
        field = "healthy_deadline" if update.is_written("healthy_deadline") else "min_healthy_time"
        text = (
            f"healthy_deadline ({deadline:g}s) is shorter than min_healthy_time ({least:g}s), so every update would "
            "fail"
        )
        report.error(
            update.index(field), (*update.path, field), text, "raise healthy_deadline or lower min_healthy_time"
        )
    strategy = update.get("strategy")
    if update.is_written("canary") and strategy == "recreate":
        text = "canary is only for strategy: rolling; strategy is recreate"
        fix = "write `strategy: rolling`, or remove canary"
        if reason := _single_writer(service):
            text = f"canary runs new replicas beside old ones, but {reason} allows only one"
            fix = "remove canary"
            fix += "" if _is_singleton(service) else ", or set per_replica: true on the volume, and replicas"
        report.error(update.key_index("canary"), (*update.path, "canary"), text, fix)


def _check_health(service: Draft, report: Report) -> None:
    if service.get("rtype") in JOB_KINDS:
        return
    tcp_port = next(
        (
            port
            for endpoint in service.drafts("endpoints")
            if endpoint.get("protocol") in TCP_PROTOCOLS and isinstance(port := endpoint.get("port"), int)
        ),
        None,
    )
    health = service.child("health")
    check = health.variant("check")
    _advise_url(service, health, check, report)
    if check is None and service.get("like_docker") is True:  # the node chooses the check: it has the image
        if _has_public_http(service):
            service.fill_child("health", "first_request", value=True)
    elif check is None:
        if not health.is_written("check") and tcp_port is not None:
            service.fill_child("health", "check", TcpCheck(port=tcp_port))
            service.fill_child("health", "restarts_late", value=True)
            if any(endpoint.get("protocol") in HTTP_PROTOCOLS for endpoint in service.drafts("endpoints")):
                service.fill_child("health", "first_request", value=True)
    elif check.table.record is CommandCheck:  # it passes also if the server listens only on the loopback address
        if _has_public_http(service):
            service.fill_child("health", "first_request", value=True)
    elif check.table.record is TcpCheck and not check.is_written("port"):
        if tcp_port is not None:
            check.filled["port"] = tcp_port
        else:
            text = "the key port is missing, and there is no endpoint whose port could be used"
            report.error(check.at, (*check.path, "port"), text, "add e.g. `port: 8080`")


def _advise_url(service: Draft, health: Draft, check: Draft | None, report: Report) -> None:
    """Complete a path in the fix to a URL with the service's port, or with a port beside the path."""
    if not report.failed:
        return
    web = next(
        (endpoint for endpoint in service.drafts("endpoints") if endpoint.get("protocol") in HTTP_PROTOCOLS), None
    )
    holder = check if check is not None and check.table.record is HttpCheck else health
    port = _written(holder, "port") or (str(web.get("port")) if web is not None else "")
    scheme = "https" if web is not None and web.get("upstream") == "tls" else "http"
    for name in ("url", "path"):
        path = _written(holder, name)
        url = f"{scheme}://localhost:{port}{path}"
        if not path.startswith("/") or not port.isdigit() or not url.isascii() or " " in url:
            continue
        key, value = ("url", url) if holder is check else ("check", {"type": "http", "url": url})
        if example := format_entry_example(key, value):
            report.advise((*holder.path, name), f"write {example}")
            report.advise((*holder.path, "port"), "remove it: the url has the port")


def _written(draft: Draft, name: str) -> str:
    """Return the text of a key, which may be unknown, or ""."""
    node = draft.node.entries[name][1] if draft.node is not None and draft.is_written(name) else None
    return node.text if isinstance(node, Scalar) else ""


def _check_steps(service: Draft, report: Report) -> None:
    seen: set[str] = set()
    for step in service.child("init").drafts("steps"):
        name = step.text("id")
        if name and name in seen:
            text = f"duplicate step {name}"
            report.error(step.index("id"), (*step.path, "id"), text, "give each step a different id")
        seen.add(name)


def _check_host_network(service: Draft, report: Report) -> None:
    """Report what would conflict with the node's own network: its sysctls, and ports that the proxy would need, too."""
    network = service.child("network")
    if network.get("host_ports") not in ((), INVALID) and (network.get("host") is True or network.text("share")):
        text = "the container has no own network, so it needs no ports of the machine, or has those of network.share"
        report.error(network.key_index("host_ports"), (*network.path, "host_ports"), text, "remove it")
    if network.get("host") is not True:
        return
    sysctls = service.get("sysctls")
    for name in sysctls if isinstance(sysctls, dict) else ():
        if name.startswith("net."):
            text = f"{name} would change the whole node, since network.host is true"
            report.error(service.key_index("sysctls"), (*service.path, "sysctls"), text, "set it on the node")
    for endpoint in service.drafts("endpoints"):
        port = endpoint.get("port")
        if endpoint.get("expose") != "public" and endpoint.get("expose") is not INVALID:
            text = "only public endpoints can lead to a container in the node's own network"
            fix = "write `expose: public`, or remove the endpoint: the container listens on the node's addresses"
            report.error(endpoint.at, endpoint.path, text, fix)
        if isinstance(port, int) and endpoint.get("listen") == port:
            text = f"the container itself uses port {port} of the node, since network.host is true"
            fix = "remove listen and `expose: public`: clients reach the container without the proxy"
            report.error(endpoint.index("listen"), (*endpoint.path, "listen"), text, fix)


def _check_reserve(service: Draft, report: Report) -> None:
    resources = service.child("resources")
    reserve = resources.child("reserve")
    for name in ("cpu", "memory"):
        most, reserved = resources.get(name), reserve.get(name)
        if isinstance(most, int) and isinstance(reserved, int) and reserved > most:
            text = f"more than the limit in resources.{name}"
            report.error(reserve.index(name), (*reserve.path, name), text, "lower it, or raise the limit")


def _check_capabilities(service: Draft, report: Report) -> None:
    capabilities = service.child("capabilities")
    added = capabilities.get("add")
    dropped = capabilities.get("drop")
    if isinstance(added, tuple) and isinstance(dropped, tuple):
        for name in {one for one in added if one in dropped and one is not INVALID}:
            text = f"{name} is both added and dropped"
            report.error(capabilities.index("drop"), (*capabilities.path, "drop"), text, "remove it from one of them")
