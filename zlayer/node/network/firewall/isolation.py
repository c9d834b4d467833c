"""Enforces which containers reach which: stores the policy for a restart and keeps the nftables table in line with
it.
"""

import logging
import pwd
import re
import socket
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder, remove_with_temporaries, write_atomically
from zlayer.errors import NetworkError, RecordUnreadableError
from zlayer.model.network import Policy, PrivatePort
from zlayer.node.network.addressing.reservations import Addresses
from zlayer.node.network.firewall import ruleset_core
from zlayer.node.network.firewall.table import Table
from zlayer.node.network.layout import Layout
from zlayer.node.network.linux import conntrack, return_route
from zlayer.node.network.linux.kernel_thread import KernelThread
from zlayer.node.network.locks import CoalescedCall
from zlayer.node.network.plan_core import ChangeElements, LoadTable

log = logging.getLogger(__name__)

_NOBODY = 65534
_OTHER_BRIDGE = re.compile(r"br-(?![0-9a-f]{12}$)[\w.-]*", re.ASCII)  # Docker appends 12 digits of the network's ID


class Isolation:
    """The isolation table of one instance. Concurrent changes share one nftables transaction."""

    def __init__(
        self, layout: Layout, path: Path, thread: KernelThread, addresses: Addresses, timeout_s: float
    ) -> None:
        self._layout = layout
        self._path = path
        self._thread = thread
        self._addresses = addresses
        self._table = Table(layout, timeout_s)
        self._policy: Policy | None = None
        # The last computed elements, with the attachments and the policy that they follow from.
        self._cached_elements: tuple[object, ruleset_core.Elements] | None = None
        self._apply = CoalescedCall(self._apply_turn)
        self._timeout_s = timeout_s
        self._facts = ruleset_core.MachineFacts()
        self._moved_udp: set[PrivatePort] = set()  # new translations; older conntrack entries lack them
        self._left: set[tuple[str, str]] = set()  # services and former replicas, to which conntrack entries may lead
        self._is_return_wanted: bool | None = None  # as last set in the kernel; None: not known
        self._has_return_route = False

    @property
    def private_ports(self) -> tuple[PrivatePort, ...]:
        """The private ports of the current policy."""
        return (self._policy or Policy()).private or ()

    @property
    def keeps_client_addresses(self) -> bool:
        """Whether answers of the policy's published ports return to the data plane."""
        return self._has_return_route and self._table.marks_answers

    async def load(self) -> None:
        """Read the policy from disk at the first call. Raises RecordUnreadableError."""
        if self._policy is None:
            policy = await self._thread.run(self._read)
            if self._policy is None:  # a concurrent caller may have set a newer one
                self._policy = policy

    async def take(self, policy: Policy) -> None:
        """Set the policy for the next `apply`, and store it. Raises InvalidError.

        Not synced to disk: a power failure stops all containers that it applies to.
        """
        if self._policy is not None:
            policy = ruleset_core.complete_policy(policy, self._policy)
        ruleset_core.check_policy(policy)  # raises before anything changes
        if policy != self._policy:
            if policy.private is not self.private_ports:
                udp = {port for port in policy.private or () if port.protocol == "udp"}
                self._moved_udp |= udp.difference(self.private_ports) if udp else udp
            self._left |= _every_port_paths(self._policy or Policy()) - _every_port_paths(policy)
            self._policy = policy
            await self._thread.run(lambda: self._write(policy))

    async def apply(self) -> None:
        """Change the table's elements to match policy and attachments. Raises ProcessFailedError."""
        await self._apply()

    async def repair(self) -> list[LoadTable | ChangeElements]:
        """Read the table from the kernel, repair it if it differs, and return what was done."""
        self._facts = await self._thread.run(lambda: _read_facts(self._facts.docker_bridges))
        await self._update_return_route()
        return await self._table.ensure(self._elements())

    async def set_docker_bridges(self, names: tuple[str, ...]) -> None:
        """Close these links to containers, except for the ports that Docker publishes."""
        if names != self._facts.docker_bridges:
            self._facts = msgspec.structs.replace(self._facts, docker_bridges=names)
            await self._table.apply(self._elements())

    async def count_offline_packets(self) -> int:
        """Return how many packets of offline containers were refused. Raises ProcessFailedError."""
        return await self._table.read_counter("offline_refused")

    async def remove(self) -> None:
        """Remove the nftables table and the return route, if they exist."""
        await self._table.delete()
        self._is_return_wanted, self._has_return_route = None, False
        await self._thread.run(lambda: return_route.remove(self._layout, self._timeout_s))

    def forget(self) -> None:
        """Discard the cached policy, so that the next `load` reads it from disk."""
        self._policy = None

    def remove_file(self) -> None:
        remove_with_temporaries(self._path)

    async def _apply_turn(self) -> None:
        moved, left = frozenset(self._moved_udp), frozenset(self._left)
        await self._table.apply(self._elements())
        if bool((self._policy or Policy()).published) != self._is_return_wanted:
            await self._update_return_route()
        if moved:  # a client that keeps sending would keep its entry, and with it the former port
            await self._thread.run(lambda: conntrack.delete_untranslated(moved, self._timeout_s))
            self._moved_udp -= moved
        if left:  # likewise with the former replica
            await self._thread.run(lambda: conntrack.delete_udp_paths(left, self._timeout_s))
            self._left -= left

    async def _update_return_route(self) -> None:
        """Add the return route while ports are published, else remove it. Servers work without it, so a failure is only
        logged."""
        is_wanted = self._is_return_wanted = bool((self._policy or Policy()).published)
        change = return_route.add if is_wanted else return_route.remove
        try:
            await self._thread.run(lambda: change(self._layout, self._timeout_s))
        except NetworkError as exc:
            log.warning("servers do not see the addresses of public clients", extra={"why": str(exc)})
            is_wanted = False
        self._has_return_route = is_wanted

    def _elements(self) -> ruleset_core.Elements:
        inputs = self._addresses.desired(), self._policy or Policy(), self._facts
        if self._cached_elements is None or self._cached_elements[0] != inputs:
            self._cached_elements = inputs, ruleset_core.compute_elements(self._layout, *inputs)
        return self._cached_elements[1]

    def _read(self) -> Policy:
        try:
            data = self._path.read_bytes()
            return msgspec.json.decode(data, type=Policy) if data else Policy()
        except FileNotFoundError:
            return Policy()
        except msgspec.DecodeError as exc:
            raise RecordUnreadableError(
                "cannot read the isolation policy",
                where=str(self._path),
                why=str(exc),
                fix="remove the file: containers cannot reach each other until the next policy is applied",
            ) from exc

    def _write(self, policy: Policy) -> None:
        make_folder(self._path.parent)
        write_atomically(self._path, msgspec.json.encode(policy), is_durable=False)


def _every_port_paths(policy: Policy) -> set[tuple[str, str]]:
    return {(service.address4, replica4) for service in policy.services for replica4 in service.replicas4}


def _read_facts(docker_bridges: tuple[str, ...]) -> ruleset_core.MachineFacts:
    try:
        user = pwd.getpwnam("zlayer").pw_uid  # as zl_privileges_find in csrc/proxy/worker/privileges.c
    except KeyError:
        user = _NOBODY
    bridges = sorted(name for _, name in socket.if_nameindex() if _OTHER_BRIDGE.fullmatch(name))
    return ruleset_core.MachineFacts(user, tuple(bridges), docker_bridges)
