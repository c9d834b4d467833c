"""Finds the conditions of a replica. Pure: checks the steps from its record to the requests that it gets.

Each step needs those before it, so the list ends at the first condition that is more than a note.
"""

from collections.abc import Iterator
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from zlayer.base.units import format_duration, format_size
from zlayer.control.diagnosis.capacity_core import advise_capacity
from zlayer.control.diagnosis.observed_core import Survey
from zlayer.control.diagnosis.reasons_core import place_of, read_exit, read_unplaced
from zlayer.control.dispatch.unready_core import keeps_requests
from zlayer.control.nodes.cluster_nodes_core import MESH_FIX
from zlayer.control.replicas.readiness_core import is_healthy, is_ready
from zlayer.control.replicas.restart_core import describe_postponed_restart
from zlayer.model.allocation import BY_THE_MACHINE, HOLD_TEXTS, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import HealthCheck, HttpCheck, Service, TcpCheck
from zlayer.model.diagnosis.advice_core import Place, make_condition
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.diagnosis.room_advice_core import advise_room
from zlayer.model.storage.standbys import advise_on_old_data
from zlayer.model.storage.volumes import volume_keys
from zlayer.model.why import Listening

_SETTLING_S = 10.0  # a replica that crashed before has to run for so long before it counts as stable
# Meaning of these exit codes in a shell
_SHELL_CODES = {126: "the command is not executable", 127: "the command was not found"}


class _Replica(msgspec.Struct, frozen=True):
    view: AllocationView
    service: Service  # what it runs
    survey: Survey
    place: Place

    @property
    def name(self) -> str:
        return self.place.subject


def list_replica_conditions(view: AllocationView, service: Service, survey: Survey) -> Iterator[Condition]:
    """Yield the conditions of one replica in the order of its steps. `service`: what it runs."""
    allocation, status = view.allocation, view.status
    place = replace(survey.observed.place(allocation.service), number=allocation.replica, node=view.node or "NODE")
    replica = _Replica(view, service, survey, place)
    if allocation.desired == "stopped" or allocation.draining_since is not None:
        text = "is stopping" if allocation.desired == "stopped" else "finishes its requests, then it stops"
        yield make_condition("leaving", place, f"{replica.name} is being replaced or stopped: it {text}", text)
    elif view.is_completed:
        return
    elif condition := _check_node(replica):
        yield condition
    elif status is None:
        text = f"{view.node} has not started it yet"
        yield make_condition("starting", place, f"{replica.name} waits: {text}", text)
    else:
        for check in (_check_start, _check_process, _check_health, _check_routing):
            if condition := check(replica, status):
                yield condition
                if condition.severity != "note":
                    return


# -- node --------------------------------------------------------------------------------------------------------------


def _check_node(replica: _Replica) -> Condition | None:
    view, allocation = replica.view, replica.view.allocation
    if allocation.node is None:
        if allocation.unplaced:
            return _describe_unplaced(replica)
        return make_condition("not-placed", replica.place, f"{replica.name} waits for a node", "none yet")
    if view.silent_since is None and any(node.node == allocation.node for node in replica.survey.observed.stats):
        return None
    kind, text = "node-silent", f"{view.node}, which does not report"
    if volume_keys(replica.service, allocation.deployment, allocation.replica):
        kind = "node-silent-with-volume"
    elif replica.service.writes_to_host:
        kind = "node-silent-with-folder"
    elif view.is_lost and not view.silent_since:
        text = "its node was removed"
        return make_condition("leaving", replica.place, f"{replica.name} is being replaced: {text}", text)
    return make_condition(kind, replica.place, f"{replica.name} is on {text}", text)


def _describe_unplaced(replica: _Replica) -> Condition:
    text, reason = read_unplaced(replica.view)
    kind, place, observed = reason.kind, place_of(reason, replica.place), replica.survey.observed
    if kind == "volume-missing" or (reason.volume and kind != "volume-locked"):
        return make_condition(kind, place, f"{replica.name} {text}", text, reason.fix)
    if kind == "volume-locked":  # the operation that has the lock may wait for a lost node
        reporting = {stats.node for stats in observed.stats}
        if silent := sorted(node.name for node in observed.nodes.values() if node.id not in reporting):
            kind = "volume-lock-stuck"
            place = replace(place, other=" or ".join(silent), node=silent[0] if len(silent) == 1 else "NODE")
    elif kind == "no-room":
        has_selector = bool(replica.service.placement.node_selector)
        place = replace(place, other="`placement` or `resources`" if has_selector else "`resources`")
        if reason.stops:
            reason = replace(reason, fix=advise_room(place.deployment, reason.stops))
    return make_condition(kind, place, f"{replica.name} has no node: {text}", f"none fits: {text}", reason.fix)


# -- start and process -------------------------------------------------------------------------------------------------


def _check_start(replica: _Replica, status: AllocationStatus) -> Condition | None:
    name, place, allocation = replica.name, replica.place, replica.view.allocation
    exited = _find_exit(replica, status)
    if exited is not None and exited.cause in ("never-started", "init"):
        text, reason = read_exit(replica.view, exited, replica.service)
        problem = "has a failed init step" if exited.cause == "init" else "cannot start"
        summary = f"{name} {problem}: {text}"
        return make_condition(reason.kind, place, summary, text + _next_attempt(replica), reason.fix)
    if exited is not None or status.phase not in ("waiting", "pulling", "creating"):
        return None
    text, reason = read_message(status.message or status.phase, status.reason)
    if allocation.waits_for and status.prepared:
        return _describe_wait(replica, allocation.waits_for)
    if reason.kind == "waits-for-need":
        return _describe_wait(replica, text)
    if reason.kind:
        return make_condition(reason.kind, place, f"{name} cannot start: {text}", text, reason.fix)
    if allocation.desired == "prepared":
        return make_condition("starting", place, f"{name} is prepared and waits for its turn: {text}", text)
    return make_condition("starting", place, f"{name} is starting: {text}", text, reason.fix)


def _describe_wait(replica: _Replica, text: str) -> Condition:
    """Return that the replica waits for another service, or for the images of others."""
    views = replica.survey.observed.views
    needs = [dependency.service for dependency in replica.service.depends]
    unmet = [name for name in needs if not any(map(is_healthy, views.get(name, ())))]
    text = text if text.startswith("waits") else f"waits: {text}"  # only the wording depends on the message
    place = replace(replica.place, other=next(iter(unmet), ""))
    return make_condition("waits-for-need" if unmet else "starting", place, f"{replica.name} {text}", text)


def _check_process(replica: _Replica, status: AllocationStatus) -> Condition | None:
    name, place, allocation, survey = replica.name, replica.place, replica.view.allocation, replica.survey
    if (exited := _find_exit(replica, status)) is not None:
        return _describe_exit(replica, status, exited)
    if allocation.desired == "frozen":
        text = "frozen: it keeps its memory and uses no cpu" if status.frozen else "finishing its requests, then frozen"
        return make_condition("frozen", place, f"{name} is {text}", text)
    if status.phase != "running":
        text = status.message or status.phase
        return make_condition("stopping", place, f"{name} is stopping: {text}", text)
    if status.asleep:
        text = f"asleep{survey.age(' for {}', allocation.asleep_since or survey.now)}; a request wakes it"
        return make_condition("asleep", place, f"{name} is {text}", text)
    unlogged = survey.inspection.newest.get((allocation.id, "log-end")) if survey.inspection is not None else None
    if unlogged is not None and unlogged.at >= (status.started_at or 0.0):
        text = read_message(unlogged.message)[0]
        return make_condition("unlogged", place, f"{name} runs, but {text}", text + survey.age(", {} ago", unlogged.at))
    return _describe_restarts(replica, status)


def _describe_exit(replica: _Replica, status: AllocationStatus, exited: ExitRecord) -> Condition:
    allocation, survey = replica.view.allocation, replica.survey
    text, reason = read_exit(replica.view, exited, replica.service)
    text = text or status.message or "its process exited"
    if exited.code in _SHELL_CODES:
        text += f" ({_SHELL_CODES[exited.code]})"
    node = survey.observed.nodes.get(allocation.node) if allocation.node is not None else None
    if reason.kind == "machine-out-of-memory" and node is not None:
        text += f"; {node.name} has {format_size(node.memory_bytes)}"
    has_ended = status.phase == "stopped" and status.attempt == allocation.attempt
    count = allocation.attempt - allocation.interruptions - (not has_ended)
    verb = "crashed" if exited.cause == "ended" and exited.code != 0 else "stopped"
    summary = f"{replica.name} {verb} {count} times: {text}" if count > 1 else f"{replica.name} {verb}: {text}"
    cause = text + survey.age(", {} ago", exited.at) + _next_attempt(replica)
    return make_condition(reason.kind, place_of(reason, replica.place), summary, cause, reason.fix)


def _describe_restarts(replica: _Replica, status: AllocationStatus) -> Condition | None:
    allocation, survey, previous = replica.view.allocation, replica.survey, status.last_exit
    if previous is None:
        return None
    runs = f"runs{survey.age(' for {}', status.started_at or survey.now)}"
    if restarts := allocation.attempt - 1 - allocation.interruptions:
        last = f"{survey.age(' {} ago', previous.at)}: {read_message(previous.reason, previous.meaning)[0]}"
        cause = f"{runs}, after {restarts} restart{'s' if restarts > 1 else ''}, the last{last}"
        return make_condition("restarted", replica.place, f"{replica.name} runs, and was restarted{last}", cause)
    if previous.cause in BY_THE_MACHINE:
        summary = f"{replica.name} runs again: {previous.reason}"
        return make_condition("restarted", replica.place, summary, f"{runs}; before: {previous.reason}")
    return None


def _find_exit(replica: _Replica, status: AllocationStatus) -> ExitRecord | None:
    """Return the exit that keeps the replica from serving: that of this attempt, or of the previous one while this one
    has not proved stable."""
    allocation, exited = replica.view.allocation, status.exit or status.last_exit
    if status.phase == "stopped" or status.attempt < allocation.attempt:
        return exited or ExitRecord(reason=status.message, at=status.at)
    if exited is None or allocation.failures == 0 or exited.cause in BY_THE_MACHINE:
        return None
    if status.phase != "running":
        return exited
    has_started_before = exited.cause not in ("never-started", "init")  # otherwise this start repaired the failure
    is_new = replica.survey.now - (status.started_at or 0.0) < _SETTLING_S
    return exited if has_started_before and is_new else None


def _next_attempt(replica: _Replica) -> str:
    allocation, survey = replica.view.allocation, replica.survey
    left_s = allocation.start_at - survey.now
    is_shown = left_s > 0 and survey.inspection is not None
    return f"; attempt {allocation.attempt} starts in {format_duration(left_s)}" if is_shown else ""


# -- health and routing ------------------------------------------------------------------------------------------------


def _check_health(replica: _Replica, status: AllocationStatus) -> Condition | None:
    view, service, survey, name = replica.view, replica.service, replica.survey, replica.name
    if status.health == "healthy":
        return _describe_answer(replica, status)
    port = _port_of(service.health.check)
    listening = survey.inspection.listening.get(view.allocation.id) if survey.inspection is not None else None
    if listening is not None and port is not None and port not in listening.ports:
        return _describe_closed_port(replica, port, listening)
    since_start = survey.age(", {} after its start", status.started_at or survey.now)
    message = status.message or f"no check has passed yet{since_start}"
    if status.is_overloaded:
        fix = advise_capacity("overloaded", survey.observed, service.name)
        summary = f"{name} is overloaded: it answers requests slowly, and its check waits behind them: {message}"
        return make_condition("overloaded", replica.place, summary, message, fix)
    if status.health == "unhealthy":
        gets = "requests only while no replica is healthy" if keeps_requests(view, service) else "no requests"
        texts = (f"{name} gets {gets}, since its check fails: {message}", describe_postponed_restart(view, service))
        field = "`health.check`" if isinstance(service.health.check, HttpCheck) else "`health`"
        return make_condition(
            "check-fails", replace(replica.place, other=field), "; ".join(filter(None, texts)), message
        )
    summary = f"{name} gets no requests before its check passes: {message}"
    return make_condition("check-pending", replica.place, summary, message)


def _describe_answer(replica: _Replica, status: AllocationStatus) -> Condition | None:
    if (error := status.error) is None:
        return None
    kind = "server-error"
    current = replica.survey.observed.record.spec.services.get(replica.service.name, replica.service)
    if error.is_failure and current.health.first_request:  # the node may not know yet that it was turned off
        kind = "unanswered" if status.is_unconfirmed and error.is_missing else "answers-error"
    summary = f"{replica.name} gets requests, but answers with an error: {error.text}"
    return make_condition(kind, replica.place, summary, error.text)


def _describe_closed_port(replica: _Replica, port: int, listening: Listening) -> Condition:
    """Return that no program listens where the check connects."""
    place = replace(replica.place, count=port)
    if port in listening.loopback:
        kind, text = "loopback-only", f"its program listens on port {port} only at 127.0.0.1"
    elif listening.ports:
        kind, place = "wrong-port", replace(place, other=str(listening.ports[0]))
        text = f"nothing listens on port {port}; its program listens on {', '.join(map(str, listening.ports))}"
    else:
        kind, text = "not-listening", f"its program does not listen on port {port} yet, nor on any other"
    return make_condition(kind, place, f"{replica.name} gets no requests: {text}", text)


def _port_of(check: HealthCheck | None) -> int | None:
    """Return the port of the container that the check connects to."""
    if isinstance(check, HttpCheck):
        return urlsplit(check.url).port or (443 if check.is_tls else 80)
    return check.port if isinstance(check, TcpCheck) else None


def _advise_on_hold(replica: _Replica) -> str:
    """Return how to choose a side for a database with old data. The standby's record knows where the newer data is."""
    standby = replica.survey.observed.standbys.get(replica.view.allocation.service)
    if standby is not None and standby.is_behind and standby.fix:
        return f"{standby.problem}; {standby.fix}"
    return f"start the standby's machine if it is off. If it runs: {advise_on_old_data(replica.place.node)}"


def _check_routing(replica: _Replica, status: AllocationStatus) -> Condition | None:
    view, survey, stats = replica.view, replica.survey, replica.survey.observed.stats
    if status.hold:
        text = HOLD_TEXTS[status.hold]
        if status.hold == "behind":
            return make_condition("old-data", replica.place, f"{replica.name} {text}", text, _advise_on_hold(replica))
        return make_condition("log-uncompared", replica.place, f"{replica.name} {text}", text)
    if not is_ready(view, stats):
        behind = [node.shown for node in stats if node.routing_revision < view.status_revision]
        text = f"the proxy of {', '.join(behind) or 'no node'} does not know it yet"
        return make_condition("not-routed", replica.place, f"{replica.name} is healthy, and {text}", text)
    if unreached := ", ".join(node.shown for node in stats if view.allocation.node in node.unreached):
        text = f"has got requests{survey.age(' for {}', status.healthy_since or survey.now)}, but not from {unreached}"
        summary = f"{replica.name} gets no requests from {unreached}"
        return make_condition("unreached", replica.place, summary, text, MESH_FIX)
    return None
