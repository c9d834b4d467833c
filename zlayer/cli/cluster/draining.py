"""Drains a node for `zlayer node drain` and `rm`: shows which replicas move and which stop, and waits until it is
empty."""

import sys
import time
from collections.abc import Container, Iterable, Sequence
from http import HTTPStatus

import click

from zlayer.cli.app.progress import describe_replica
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import read_response
from zlayer.cli.drill.drill_core import can_be_drained
from zlayer.cli.output import printable
from zlayer.client.api_client import ApiClient, ApiError, node_path, service_path
from zlayer.errors import ConflictError, TimedOutError
from zlayer.model.api import ReplicaView, ServiceDetails
from zlayer.model.cluster_api import ClusterView, Dependent, NodeDetails
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volumes import VolumeView

POLL_S = 0.2  # pause between requests for the node's state, which has no watch stream
PRINT_S = 1.0  # pause between requests for the state of the remaining replicas
LEAVING_S = 30.0  # time for the removal of a DNS record, or the copy of an image
MAX_TTL_S = 120.0  # a longer TTL is not awaited
_WAITING = "waits for its turn"
UNREACHABLE = ("lost", "gone")  # states of a node that cannot drain, because it does not report


def drain(client: ApiClient, name: str, timeout_s: float, *, yes: bool, is_forced: bool = False) -> bool:
    """Drain a node, and return whether it is empty: False when it does not report or was removed.

    Prints which replicas stop without a successor. At a terminal, and unless `yes`, asks when a service has no other
    replica. `timeout_s`: 0 does not wait. `is_forced`: replicas end at once. Raises TimedOutError, ConflictError.
    """
    details = client.get(node_path(name), NodeDetails)
    name = details.node.name
    stuck = _replicas_without_successor(client, details)
    switching = _find_standbys(client, stuck)
    for service, standby in switching.items():
        click.echo(printable(f"{service}: its standby on {standby.node} takes over; open connections end"), err=True)
        if standby.unreplicated:
            click.echo(printable(f"warning: {service} loses: {', '.join(standby.unreplicated)}"), err=True)
    waiting = [] if is_forced else [service for service in details.switching if service not in switching]
    for service in waiting:
        click.echo(printable(f"{service}: serves until its standby is ready to take over"), err=True)
    databases = [*switching, *waiting]
    stuck = {replica: why for replica, why in stuck.items() if replica.rpartition("/")[0] not in databases}
    for replica, why in stuck.items():
        text = f"{replica}: stops now; {why} (back after `zlayer node undrain {name}`)"
        click.echo(printable(text), err=True)
    if not yes and sys.stdin.isatty() and (stopped_services := _services_without_replica(client, stuck, name)):
        confirm(f"Drain {name}? Until it is undrained, nothing serves {', '.join(stopped_services)}.", yes=False)
    deadline, moves = time.monotonic() + timeout_s, _DrainProgress(client, name, stuck)
    details = _begin_drain(client, name, timeout_s or LEAVING_S, is_forced=is_forced)
    databases += [service for service in details.switching if service not in databases and not is_forced]
    while timeout_s and details.node.state not in UNREACHABLE:
        unready = _services_without_replica(client, (f"{service}/1" for service in databases), name)
        if not details.replicas and not unready:
            break
        if not details.node.is_drained:
            raise _undrained(name, unready)
        moves.show(details)
        if time.monotonic() > deadline and not details.replicas:
            raise TimedOutError(f"{unready[0]} does not serve after {timeout_s:g} s", fix=f"zlayer why {unready[0]}")
        if time.monotonic() > deadline and details.switching and not is_forced:
            raise _unswitched(client, name, details.switching[0], timeout_s)
        if time.monotonic() > deadline:
            raise TimedOutError(
                f"{len(details.replicas)} replicas are left on {name} after {timeout_s:g} s",
                why="; ".join(moves.waiting(details)),
                fix=f"zlayer node drain {name} --force, which stops them without a successor",
            )
        time.sleep(POLL_S)
        try:
            details = client.get(node_path(name), NodeDetails)
        except ApiError as exc:
            if exc.status == HTTPStatus.NOT_FOUND:  # the node was removed meanwhile
                return False
            raise
    if timeout_s:
        moves.show(details, is_last=True)
    return details.node.state not in UNREACHABLE


def _begin_drain(client: ApiClient, name: str, timeout_s: float, *, is_forced: bool) -> NodeDetails:
    """Mark the node as drained. The server refuses that while a standby takes over there."""
    deadline = time.monotonic() + timeout_s
    query: dict[str, object] = {"force": True} if is_forced else {}
    while True:
        try:
            return read_response(client.raw("POST", node_path(name, "/drain"), body={}, query=query), NodeDetails)
        except ApiError as exc:
            if exc.status != HTTPStatus.CONFLICT or time.monotonic() > deadline:
                raise
        time.sleep(PRINT_S)


def await_departure(client: ApiClient, name: str, deadline: float, *, needs_images: bool = False) -> None:
    """Wait until visitors and images have left a drained node, and print what still depends on it.

    `deadline` is monotonic; a TTL that ends later is not awaited. With `needs_images`, raises ConflictError if no other
    server gets an image.
    """
    leaving_until = min(deadline, time.monotonic() + LEAVING_S)
    while True:
        dependents = read_dependents(client, name)
        images = [one for one in dependents if one.kind == "image" and needs_images]
        if not any(one.is_leaving for one in dependents) or time.monotonic() >= (deadline if images else leaving_until):
            break
        time.sleep(PRINT_S)
    if images:
        raise ConflictError(
            f"only {name} has the image of {images[0].subject}", fix="repeat this later; or give it up, with --force"
        )
    for dependent in dependents:
        if not dependent.left_s and dependent.kind in ("quorum", "host", "image") and len(client.nodes()) > 1:
            click.echo(printable(f"warning: while {name} is off, {dependent.line}"), err=True)
    if left_s := max((one.left_s for one in dependents), default=0.0):
        is_awaited = left_s <= min(MAX_TTL_S, deadline - time.monotonic())
        end = f"the TTL ends at {time.strftime('%H:%M:%S', time.localtime(time.time() + left_s))}, in {left_s:.0f} s"
        advice = "waiting" if is_awaited else "keep the machine running until then"
        click.echo(f"the address of {name} has left DNS; {end}: {advice}", err=True)
        time.sleep(left_s if is_awaited else 0.0)


def read_dependents(client: ApiClient, name: str) -> Sequence[Dependent]:
    """Return what suffers if the node is switched off now. Earlier releases list nothing."""
    raw = client.raw("GET", "/api/v1/cluster", query={"dependents": True})
    return read_response(raw, ClusterView).dependents.get(name, ())


def _unswitched(client: ApiClient, name: str, service: str, timeout_s: float) -> TimedOutError:
    standby = next((one for one in client.get("/api/v1/standbys", list[StandbyView]) if one.service == service), None)
    state = "; ".join(filter(None, (standby.state, standby.problem))) if standby is not None else "waiting"
    return TimedOutError(
        f"{service} still runs on {name} after {timeout_s:g} s",
        why=f"its standby cannot take over yet: {state}",
        fix=f"repeat this to wait longer; to cancel: zlayer node undrain {name}; to stop the database: --force",
    )


def _undrained(name: str, switching: Sequence[str]) -> ConflictError:
    if not switching:
        return ConflictError(f"{name} accepts replicas again", why="`zlayer node undrain` was run meanwhile")
    return ConflictError(
        f"{name} is not drained, and runs {switching[0]} again",
        why="the standby did not get its last changes in time, or `zlayer node undrain` was run meanwhile",
        fix=f"zlayer events {switching[0]}; repeat the drain when `zlayer status` shows the standby as streaming",
    )


def _find_standbys(client: ApiClient, stuck: Iterable[str]) -> dict[str, StandbyView]:
    """Return the standby for each service of these replicas that will switch over to it."""
    services = {replica.rpartition("/")[0] for replica in stuck}
    if not services:
        return {}
    usable = {node.name for node in client.nodes() if can_be_drained(node)}
    try:
        standbys = client.get("/api/v1/standbys", list[StandbyView])
    except ApiError:  # the first release has no standbys
        return {}
    return {
        one.service: one for one in standbys if one.can_switch_over and one.service in services and one.node in usable
    }


def _replicas_without_successor(client: ApiClient, node: NodeDetails) -> dict[str, str]:
    """Return the replicas (DEPLOYMENT/SERVICE/NUMBER) that no other node can take, each with the reason."""
    name = node.node.name
    if not any(can_be_drained(other) for other in client.nodes() if other.name != name):
        return dict.fromkeys(node.replicas, "no other node accepts replicas")
    reasons = {}
    for volume in client.get("/api/v1/volumes", list[VolumeView]) if node.volumes else ():
        for user in volume.users if volume.node == name else ():
            reasons[user.replace(".", "/")] = f"its volume `{volume.name.partition('/')[2]}` is on {name}"
    return {replica: reasons[replica] for replica in node.replicas if replica in reasons}


def _services_without_replica(client: ApiClient, stuck: Iterable[str], node: str) -> Sequence[str]:
    """Return the services that have no ready replica on another node."""
    services = sorted({replica.rpartition("/")[0] for replica in stuck})
    return [
        service
        for service in services
        if not any(replica.is_ready and replica.node != node for replica in _instances(client, service))
    ]


def _instances(client: ApiClient, service: str) -> Sequence[ReplicaView]:
    """Return the replicas of a service; none of a job, or when the service was removed."""
    try:
        return client.get(service_path(*service.split("/", 1)), ServiceDetails).instances
    except ApiError as exc:
        if exc.status != HTTPStatus.NOT_FOUND:
            raise
        return ()


class _DrainProgress:
    """Prints what happens to each replica of a node while it drains."""

    def __init__(self, client: ApiClient, node: str, stuck: Container[str]) -> None:
        """`stuck`: replicas without a successor. The caller has printed what happens to them."""
        self._client = client
        self._node = node
        self._stuck = stuck
        self._printed: dict[str, str] = {}
        self._moving: set[str] = set()
        self._next_at = 0.0  # monotonic

    def show(self, details: NodeDetails, *, is_last: bool = False) -> None:
        """Print what has changed, at most once per PRINT_S."""
        now = time.monotonic()
        if now < self._next_at and not is_last:
            return
        self._next_at = now + PRINT_S
        if details.node.state not in ("ready", "behind"):
            self._print(self._node, details.node.message or f"is {details.node.state}")
        self._moving |= set(details.replicas)
        for replica in sorted(self._moving):
            text, _ = ("", "") if replica in self._stuck else self._state(replica)
            if text and text != _WAITING and (replica in details.replicas or text.startswith("ready")):
                self._print(replica, text)
        self._moving &= set(details.replicas)

    def waiting(self, details: NodeDetails) -> Sequence[str]:
        """Return what each replica that is left waits for."""
        states = ((replica, " ".join(self._state(replica)).rstrip()) for replica in details.replicas)
        return [f"{replica} {text.replace('; ', ', ')}" for replica, text in states]

    def _print(self, name: str, text: str) -> None:
        if self._printed.get(name) != text:
            self._printed[name] = text
            click.echo(printable(f"{name}: {text}"), err=True)

    def _state(self, replica: str) -> tuple[str, str]:
        """Return a replica's state in a few words, and the state of its successor if that is the reason for the
        wait."""
        service, _, number = replica.rpartition("/")
        instances = [entry for entry in _instances(self._client, service) if str(entry.replica) == number]
        old = next((entry for entry in instances if entry.node == self._node), None)
        successor = next((entry for entry in instances if entry.node != self._node and not entry.is_draining), None)
        if successor is not None and successor.is_ready:
            return f"ready on {successor.node}; leaves {self._node}", ""
        if old is None or old.is_draining or old.desired == "stopped":
            return "finishes its work", ""
        if successor is None:
            return _WAITING, ""
        where = f" on {successor.node}" if successor.node else ""
        return f"serves until its successor{where} is ready", f"({describe_replica(successor)})"
