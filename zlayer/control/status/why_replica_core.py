"""Explains the state of a replica. Pure: checks the steps from its record to the requests that it gets.

Each step needs those before it, so the facts end at the first problem.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from urllib.parse import urlsplit

import msgspec

from zlayer.base.redact import hide_options
from zlayer.base.units import format_duration
from zlayer.config import Config
from zlayer.control.dispatch.unready_core import keeps_requests
from zlayer.control.nodes.cluster_nodes_core import MESH_FIX
from zlayer.control.replicas.readiness_core import is_ready
from zlayer.control.replicas.restart_core import describe_postponed_restart
from zlayer.model.allocation import BY_THE_MACHINE, WAITS_FOR_VOLUME, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import HealthCheck, HttpCheck, Service, TcpCheck
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.previews import PREVIEW
from zlayer.model.records import Decision
from zlayer.model.storage.missing_data_core import RESTORE_ALL
from zlayer.model.storage.volumes import DATA_MISSING, volume_keys
from zlayer.model.why import Listening, WhyFact

_SETTLING_S = 10.0  # a replica that crashed before has to run for so long before it counts as stable
_TRY = ". Try: "  # separates reason and fix in the text of an error (zlayer.errors)
# Meaning of these exit codes in a shell
_SHELL_CODES = {126: "the command is not executable", 127: "the command was not found"}

# Patterns for the scheduler's texts in `Allocation.unplaced`. Records may contain the wording of older releases.
_UNTIL = re.compile(r"(?:, until|; to end that|; to undo): zlayer node undrain(?: [^\s;]+)?")
_CLOSED = re.compile(r"([^\s:,]+)(?::|, which)? is (?:drained|cordoned)")
_VOLUME = re.compile(r"waits for volumes? (\S+)")
_REMOVED = re.compile(r"\bn[0-9a-f]{12}: there is no such node(?: \(zlayer volume release\))?")


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """What explanations need beside a replica's own records."""

    nodes: Mapping[NodeId, NodeRecord]
    stats: Sequence[NodeStats]
    decisions: Sequence[Decision]  # oldest first
    newest: Mapping[tuple[str, str], Decision]  # the newest decision, by allocation and kind
    listening: Mapping[AllocationId, Listening]  # ports that programs listen on, where they were read
    now: float
    config: Config


def replica_facts(view: AllocationView, service: Service, context: Context) -> Iterator[WhyFact]:
    """Yield the facts about one replica. `service`: what it runs."""
    if view.is_completed:
        yield _make_fact("process", "ok", f"completed: it exited with code 0, and `restart` is {service.restart}")
        return
    for check in (_node_fact, _start_fact, _process_fact, _health_fact, _routing_fact):
        fact = check(view, service, context)
        yield fact
        if fact.state not in ("ok", "note"):
            return
    yield from _start_duration(view, context)


def name_of(view: AllocationView) -> str:
    """Return the replica's name as commands take it."""
    allocation = view.allocation
    return f"{allocation.deployment}/{allocation.service}/{allocation.replica}"


def _lock_fix(context: Context) -> str:
    """Return the advice for a replica whose volume an operation has locked. The operation may wait for a lost node."""
    reporting = {stats.node for stats in context.stats}
    silent = sorted(node.name for node in context.nodes.values() if node.id not in reporting)
    if not silent:
        return "wait until that has ended: zlayer volume ls"
    name = silent[0] if len(silent) == 1 else "NODE"
    return f"if that waits for {' or '.join(silent)}, bring the node back, or: zlayer node rm {name} --force"


def _node_fact(view: AllocationView, service: Service, context: Context) -> WhyFact:
    allocation, name = view.allocation, name_of(view)
    if allocation.node is None:
        if not allocation.unplaced:
            return _make_fact("node", "waits", "none yet", f"{name} waits for a node")
        why = _REMOVED.sub("a node that was removed", _UNTIL.sub("", allocation.unplaced))
        drained_node = _CLOSED.search(why)
        fix = f"zlayer node undrain {drained_node[1]}" if drained_node else ""
        if volume := _VOLUME.match(why):  # the replica must run on the node that has the volume's data
            release = (
                f"zlayer volume release {allocation.deployment}/{volume[1]} (the next replica starts without its data)"
            )
            if "was removed" in why:
                fix = fix or f"{RESTORE_ALL}; without a backup: {release}"
            fix = fix or f"bring that node back; if it is lost for good, remove it, and then: {RESTORE_ALL}"
            return _make_fact("node", "wrong", why, f"{name} {why}", fix)
        if why.startswith(WAITS_FOR_VOLUME) and why.endswith(DATA_MISSING):
            return _make_fact("node", "wrong", why, f"{name} {why}", RESTORE_ALL)
        fix = fix or (_lock_fix(context) if why.startswith(WAITS_FOR_VOLUME) else _placement_fix(service))
        return _make_fact("node", "wrong", f"none fits: {why}", f"{name} has no node: {why}", fix)
    if all(node.node != allocation.node for node in context.stats):
        text = f"{view.node}, which does not report"
        fix = "on that node, run `zlayer doctor`, then read the log of `zlayer serve`"
        if volume_keys(service, allocation.deployment, allocation.replica):
            fix += f"; if it does not come back: zlayer node rm {view.node} --force, and then: {RESTORE_ALL}"
        elif service.writes_to_host:
            fix += f"; if it does not come back: zlayer node lost {view.node}, then restore a backup"
        return _make_fact("node", "wrong", text, f"{name} is on {text}", fix)
    placed = _newest_decision(context, view, "placed")
    return _make_fact("node", "ok", placed.message.removeprefix("on ") if placed is not None else view.node)


def _placement_fix(service: Service) -> str:
    fields = "`placement` or `resources`" if service.placement.node_selector else "`resources`"
    return f"change {fields} of {service.name}, or remove another deployment"


def _start_fact(view: AllocationView, service: Service, context: Context) -> WhyFact:
    status, name, image = view.status, name_of(view), service.image.name
    if status is None:
        text = f"{view.node} has not started it yet"
        return _make_fact("start", "waits", text, f"{name} waits: {text}")
    exited = _last_exit(view, context)
    if exited is not None and exited.cause in ("never-started", "init"):
        why, fix = _split_fix(exited.reason)
        next_attempt = _next_attempt(view, context)
        problem = "cannot start" if exited.cause == "never-started" else "has a failed init step"
        return _make_fact("start", "wrong", f"{why}{next_attempt}", f"{name} {problem}: {why}", fix)
    if exited is None and status.phase in ("waiting", "pulling", "creating"):
        text, awaited = status.message or status.phase, view.allocation.waits_for
        if awaited and status.prepared:
            text = awaited if awaited.startswith("waits") else f"waits: {awaited}"
        if text.startswith("waits"):  # the replica waits for its dependencies
            dependencies = [dependency.service for dependency in service.depends if dependency.service in text.split()]
            fix = f"zlayer why {view.allocation.deployment}/{dependencies[0]}" if dependencies else ""
            return _make_fact("start", "waits", text, f"{name} {text}", fix)
        if view.allocation.desired == "prepared":
            return _make_fact("start", "waits", text, f"{name} is prepared and waits for its turn: {text}")
        return _make_fact("start", "waits", text, f"{name} is starting: {text}")
    pulled = _newest_decision(context, view, "pulled")
    return _make_fact("start", "ok", pulled.message if pulled is not None else image)


def _process_fact(view: AllocationView, service: Service, context: Context) -> WhyFact:
    allocation, status, name = view.allocation, _status_of(view), name_of(view)
    exited = _last_exit(view, context)
    if exited is not None:
        why, fix = _split_fix(exited.reason or status.message or "its process exited")
        if exited.oom_killed:
            place = " in production, which limits its previews" if f"-{PREVIEW}-" in allocation.deployment else ""
            fix = f"raise `resources.memory` of {service.name}{place}, then: zlayer deploy FILE"
        elif exited.code == 0:
            fix = f"if it is meant to exit, declare {service.name} with `rtype: job`; else see: zlayer logs {name}"
        elif exited.code in _SHELL_CODES:
            why = f"{why} ({_SHELL_CODES[exited.code]})"
        text = f"{why}, {format_duration(context.now - exited.at)} ago{_next_attempt(view, context)}"
        has_ended = status.phase == "stopped" and status.attempt == allocation.attempt
        count = allocation.attempt - allocation.interruptions - (not has_ended)
        verb = "crashed" if exited.cause == "ended" and exited.code != 0 else "stopped"
        cause = f"{name} {verb} {count} times: {why}" if count > 1 else f"{name} {verb}: {why}"
        return _make_fact(
            "process", "wrong", text, cause, fix or f"its last log lines may say more: zlayer logs {name}"
        )
    if allocation.desired == "frozen":
        text = "frozen: it keeps its memory and uses no cpu" if status.frozen else "finishing its requests, then frozen"
        service_name = f"{allocation.deployment}/{allocation.service}"
        return _make_fact("process", "off", text, f"{name} is {text}", f"zlayer thaw {service_name}")
    if status.phase != "running":
        return _make_fact(
            "process", "waits", status.message or status.phase, f"{name} is stopping: {status.message or status.phase}"
        )
    if status.asleep:
        text = (
            f"asleep for {format_duration(context.now - (allocation.asleep_since or context.now))}; a request wakes it"
        )
        return _make_fact("process", "note", text, f"{name} is {text}")
    unlogged = _newest_decision(context, view, "log-end")
    if unlogged is not None and unlogged.at >= (status.started_at or 0.0):
        why, fix = _split_fix(unlogged.message)
        return _make_fact(
            "process",
            "note",
            f"{why}, {format_duration(context.now - unlogged.at)} ago",
            f"{name} runs, but {why}",
            fix,
        )
    restarts = allocation.attempt - 1 - allocation.interruptions
    runs = f"runs for {format_duration(context.now - (status.started_at or context.now))}"
    previous = status.last_exit
    if restarts and previous is not None:
        last = f"{format_duration(context.now - previous.at)} ago: {_split_fix(previous.reason)[0]}"
        text = f"{runs}, after {restarts} restart{'s' if restarts > 1 else ''}, the last {last}"
        return _make_fact("process", "note", text, f"{name} runs, and was restarted {last}")
    if previous is not None and previous.cause in BY_THE_MACHINE:
        return _make_fact(
            "process", "note", f"{runs}; before: {previous.reason}", f"{name} runs again: {previous.reason}"
        )
    return _make_fact("process", "ok", runs)


def _health_fact(view: AllocationView, service: Service, context: Context) -> WhyFact:
    status, name, check = _status_of(view), name_of(view), service.health.check
    running_for = format_duration(context.now - (status.started_at or context.now))
    message = status.message or f"no check has passed yet, {running_for} after its start"
    if status.health == "healthy" and (error := status.error) is not None:
        cause = f"{name} gets requests, but answers with an error: {error.text}"
        return _make_fact("health", "wrong" if error.is_failure else "note", error.text, cause, f"zlayer logs {name}")
    if status.health == "healthy":
        return _make_fact("health", "ok", status.message or "healthy")
    port = _port_of(check)
    listening = context.listening.get(view.allocation.id)
    if listening is not None and port is not None and port not in listening.ports:
        return _wrong_port_fact(name, service.name, port, listening)
    field = "`health.check`" if isinstance(check, HttpCheck) else "`health`"
    fix = f"correct {field} of {service.name}, or what its program answers: zlayer logs {name}"
    if status.is_overloaded:
        text = f"{name} is overloaded: it answers requests slowly, and its check waits behind them: {message}"
        return _make_fact("health", "wrong", message, text, f"add replicas to {service.name}: zlayer scale --help")
    if status.health == "unhealthy":
        gets = "requests only while no replica is healthy" if keeps_requests(view, service) else "no requests"
        texts = (f"{name} gets {gets}, since its check fails: {message}", describe_postponed_restart(view, service))
        return _make_fact("health", "wrong", message, "; ".join(filter(None, texts)), fix)
    return _make_fact("health", "waits", message, f"{name} gets no requests before its check passes: {message}")


def _wrong_port_fact(name: str, service: str, port: int, listening: Listening) -> WhyFact:
    """Return the fact that no program listens where the check connects."""
    if port in listening.loopback:
        text = f"its program listens on port {port} only at 127.0.0.1"
        fix = f"have the program of {service} listen on 0.0.0.0 or ::"
    elif listening.ports:
        text = f"nothing listens on port {port}; its program listens on {', '.join(map(str, listening.ports))}"
        fix = f"set `port: {listening.ports[0]}` on the endpoint of {service}, or have its program listen on {port}"
    else:
        text = f"its program does not listen on port {port} yet, nor on any other"
        return _make_fact("health", "waits", text, f"{name} gets no requests: {text}", f"zlayer logs {name}")
    return _make_fact("health", "wrong", text, f"{name} gets no requests: {text}", fix)


def _port_of(check: HealthCheck | None) -> int | None:
    """Return the port of the container that the check connects to."""
    if isinstance(check, HttpCheck):
        return urlsplit(check.url).port or (443 if check.is_tls else 80)
    return check.port if isinstance(check, TcpCheck) else None


def _routing_fact(view: AllocationView, service: Service, context: Context) -> WhyFact:
    del service
    if is_ready(view, context.stats):
        healthy_since = _status_of(view).healthy_since or context.now
        text = f"has got requests for {format_duration(context.now - healthy_since)}"
        unreached = [node.shown for node in context.stats if view.allocation.node in node.unreached]
        if unreached:
            return _make_fact(
                "routing",
                "note",
                f"{text}, but not from {', '.join(unreached)}",
                f"{name_of(view)} gets no requests from {', '.join(unreached)}",
                MESH_FIX,
            )
        return _make_fact("routing", "ok", text)
    behind = [node.shown for node in context.stats if node.routing_revision < view.status_revision]
    text = f"the proxy of {', '.join(behind) or 'no node'} does not know it yet"
    return _make_fact("routing", "waits", text, f"{name_of(view)} is healthy, and {text}")


def _start_duration(view: AllocationView, context: Context) -> Iterator[WhyFact]:
    """Yield the fact how long each step of the start took, as far as the decisions show it."""
    started_at = view.allocation.created_at
    restarted = _newest_decision(context, view, "restarted")
    if restarted is not None:
        started_at = max(restarted.steady_at, view.allocation.start_at)
    steps, last_at = [], started_at
    for kind, step in (("placed", "a node"), ("pulled", "image"), ("started", "container"), ("healthy", "first check")):
        event = _newest_decision(context, view, kind)
        if event is not None and event.steady_at >= last_at:
            steps.append((event.steady_at - last_at, step))
            last_at = event.steady_at
    if steps and steps[-1][1] == "first check":
        parts = ", ".join(f"{step} {format_duration(took_s)}" for took_s, step in steps)
        longest = max(steps)[1]
        text = f"{format_duration(last_at - started_at)}: {parts}"
        yield _make_fact(
            "took",
            "ok",
            text,
            f"{name_of(view)} took {format_duration(last_at - started_at)} to start, most of it: {longest}",
        )


def _last_exit(view: AllocationView, context: Context) -> ExitRecord | None:
    """Return the exit that keeps the replica from serving: that of this attempt, or of the previous one while this one
    has not proved stable."""
    allocation, status = view.allocation, _status_of(view)
    exited = status.exit or status.last_exit
    if status.phase == "stopped" or status.attempt < allocation.attempt:
        return exited or ExitRecord(reason=status.message, at=status.at)
    if exited is None or allocation.failures == 0 or exited.cause in BY_THE_MACHINE:
        return None
    if status.phase != "running":
        return exited
    has_started_before = exited.cause not in ("never-started", "init")  # otherwise this start repaired the failure
    is_new = context.now - (status.started_at or 0.0) < _SETTLING_S
    return exited if has_started_before and is_new else None


def _next_attempt(view: AllocationView, context: Context) -> str:
    left_s = view.allocation.start_at - context.now
    return f"; attempt {view.allocation.attempt} starts in {format_duration(left_s)}" if left_s > 0 else ""


def without_fix(reason: str) -> str:
    """Return the text of an error without the proposed fix."""
    return reason.partition(_TRY)[0]


def _split_fix(reason: str) -> tuple[str, str]:
    """Return the reason and the fix in the text of an error."""
    why, _, fix = reason.partition(_TRY)
    return why, fix


def newest_of(decisions: Iterable[Decision]) -> dict[tuple[str, str], Decision]:
    """Return the newest decision of each kind about each allocation. `decisions`: oldest first."""
    return {(decision.allocation, decision.kind): decision for decision in decisions}


def _newest_decision(context: Context, view: AllocationView, kind: str) -> Decision | None:
    return context.newest.get((view.allocation.id, kind))


def _status_of(view: AllocationView) -> AllocationStatus:
    assert view.status is not None  # noqa: S101  # checked by the fact before
    return view.status


def _make_fact(name: str, state: str, text: str, cause: str = "", fix: str = "") -> WhyFact:
    return WhyFact(name=name, state=state, text=hide_options(text), cause=hide_options(cause), fix=hide_options(fix))  # type: ignore[arg-type]
