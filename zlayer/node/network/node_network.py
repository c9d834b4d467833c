"""The node's network: the public interface to the modules of this package, and the rules for concurrent calls.

`addressing` stores which container holds which address, `firewall` who may reach whom, and `attachments` creates each
container's network. All kernel calls run in one thread.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path

from zlayer.base.clock import Clock
from zlayer.base.files import remove_with_temporaries
from zlayer.base.firewall_ports import ClosedPorts, Port
from zlayer.base.firewall_saving import Saving
from zlayer.base.host_routes import HostRoute, find_conflicts
from zlayer.base.paths import Paths
from zlayer.config import NetworkConfig
from zlayer.errors import NetworkError, RecordUnreadableError, ZlayerError
from zlayer.model.network import Attachment, Policy, PrivatePort
from zlayer.node.network import plan_core
from zlayer.node.network.addressing.ranges_core import check_routes, ranges_in_config
from zlayer.node.network.addressing.reservations import Addresses
from zlayer.node.network.attachments import Attachments
from zlayer.node.network.connections import Connections
from zlayer.node.network.dns.nameservers import Nameservers
from zlayer.node.network.firewall import build_rules, nft
from zlayer.node.network.firewall.chains_core import REFUSED_LINKS
from zlayer.node.network.firewall.isolation import Isolation
from zlayer.node.network.firewall.other_firewalls import OtherFirewalls
from zlayer.node.network.layout import Layout
from zlayer.node.network.linux import conntrack, forwarding
from zlayer.node.network.linux.change_monitor import ChangeMonitor
from zlayer.node.network.linux.kernel_thread import KernelThread
from zlayer.node.network.locks import SharedExclusiveLock
from zlayer.node.network.plan_core import Operation


class NodeNetwork:
    """Addresses, links, namespaces and isolation of one instance's containers.

    Create only one per process, and use it from one event loop.
    """

    def __init__(self, config: NetworkConfig, instance: str, paths: Paths, clock: Clock) -> None:
        """Does no I/O. Raises ConfigError for unusable prefixes."""
        self._layout = layout = Layout.of(config, instance)
        self._ranges = ranges_in_config(config)
        self._route_problem = ""
        self._timeout_s = config.answer_timeout_s
        self._nft_timeout_s = config.nft_timeout_s
        self._sysctl_path = paths.network / "sysctls.json"
        self._mesh_files = (paths.mesh_state, paths.mesh_log)
        self._folders = (paths.netns, paths.network)
        self._thread = thread = KernelThread(layout, paths.netns, config.answer_timeout_s)
        address_path = paths.agent / "addresses.json"
        self._addresses = Addresses(layout, address_path, paths.netns, thread, clock, config.reuse_after_s)
        policy_path = paths.network / "policy.json"
        self._isolation = Isolation(layout, policy_path, thread, self._addresses, config.nft_timeout_s)
        self._attachments = Attachments(config, layout, thread, self._addresses, self._isolation)
        self._gate = (
            SharedExclusiveLock()
        )  # calls for single containers run concurrently; work on the whole node runs alone
        self._nameservers = Nameservers(thread, clock)
        self._firewalls = OtherFirewalls(layout, config.nft_timeout_s)
        self.connections = Connections(layout, thread, self._addresses, config.answer_timeout_s)

    @property
    def ranges(self) -> tuple[IPv4Network, IPv6Network]:
        """Return the ranges of the containers and services of all nodes."""
        return self._layout.overlay4, self._layout.overlay6

    @property
    def private_ports(self) -> tuple[PrivatePort, ...]:
        """Return the private ports of the current policy, which may be the stored one of an earlier process."""
        return self._isolation.private_ports

    @property
    def keeps_client_addresses(self) -> bool:
        """Return whether the data plane may connect to the policy's published ports from its clients' addresses."""
        return self._isolation.keeps_client_addresses

    @property
    def firewall_problem(self) -> str:
        """Return which firewall chains drop packets of containers, and the command that opens them; empty: none."""
        return self._firewalls.problem

    @property
    def firewall_saving(self) -> Saving:
        """Return how new rules of iptables are saved on this machine."""
        return self._firewalls.saving

    def find_closed_ports(self, ports: Iterable[Port]) -> tuple[ClosedPorts, ...]:
        """Return the chains of other firewalls that drop all visitors of some of these ports."""
        return self._firewalls.find_closed_ports(ports)

    @property
    def route_problem(self) -> str:
        """Return which routes of other programs took addresses of containers at the last repair; empty: none."""
        return self._route_problem

    async def prepare(self) -> None:
        """Enable forwarding, and set up virtual addresses and the isolation table. Safe to repeat."""
        async with self._gate.exclusive():
            await self._load()
            await self._note_route_problem()
            await self._thread.run(lambda: _switch_forwarding_on(self._sysctl_path))
            state = await self._thread.run_with_kernel(lambda kernel: kernel.read_state())
            await self._thread.execute(plan_core.plan_repair((), state, self._layout).build)
            await self._isolation.repair()
            await self._firewalls.open()
            await self._isolation.set_docker_bridges(self._firewalls.docker_bridges)

    async def check(self) -> None:
        """Raise PrefixOverlapError when a route of the host takes addresses of the prefixes. Changes nothing."""
        check_routes(self._ranges, await self.other_routes())

    async def other_routes(self) -> list[HostRoute]:
        """Return the routes of other programs, except default routes."""
        return await self._thread.run_with_kernel(lambda kernel: kernel.other_routes())

    async def reserve(self, container: str, first_user_id: int | None = None) -> Attachment:
        """Reserve the container's addresses and create its namespace, so that the container can be created while
        `attach` runs.

        With `first_user_id`, the namespace belongs to a new user namespace whose root has this user id on the host.

        Safe to repeat. A failure removes what this call created. Raises like `attach`.
        """
        async with self._beside_others():
            return await self._attachments.reserve(container, first_user_id)

    async def attach(self, container: str, policy: Callable[[], Policy] | None = None) -> Attachment:
        """Create the container's network; a repeated call repairs it and returns the same attachment.

        `policy` is called once the addresses are known, and applies from then on: one transaction sets both. A failure
        removes the network if this call created it. Raises AddressesExhaustedError, NetworkError, ProcessFailedError,
        InvalidError.
        """
        async with self._beside_others():
            return await self._attachments.attach(container, policy)

    async def detach(self, container: str) -> None:
        """Remove the container's network and release its addresses. An unknown container is not an error."""
        async with self._beside_others():
            await self._attachments.detach(container)

    async def attachments(self) -> tuple[Attachment, ...]:
        """Return the containers that hold addresses and have a namespace, sorted by id."""
        async with self._beside_others():
            namespaces = await self._thread.run_with_kernel(lambda kernel: kernel.kept_namespaces())
            return tuple(attachment for attachment in self._addresses.desired() if attachment.id in namespaces)

    async def apply_policy(self, policy: Callable[[], Policy]) -> None:
        """Replace the whole policy in one transaction.

        `policy` is called when this call gets its turn, so that the last of several concurrent calls applies the newest
        policy. The policy is stored for the next start.
        """
        async with self._beside_others():
            await self._isolation.take(policy())
            await self._isolation.apply()

    async def count_offline_packets(self) -> int:
        """Return how many packets of offline containers were refused since the rules were loaded."""
        return await self._isolation.count_offline_packets()

    def list_refused_links(self) -> frozenset[str]:
        """Return the host's links of the containers that were refused a metadata address in the last hour."""
        return nft.list_links(self._layout.table, REFUSED_LINKS)

    def refuse_metadata(self, group: Path) -> contextlib.AbstractAsyncContextManager[bool]:
        """Keep the control group of a build from the metadata addresses; see `build_rules`."""
        return build_rules.refuse_metadata(self._layout, group, self._nft_timeout_s)

    async def reconcile(self) -> list[Operation]:
        """Repair everything of this instance in the kernel; return what was done, nothing if all was correct.

        A container's error does not stop the repair of others. The first error is raised at the end.
        """
        async with self._gate.exclusive():
            await self._load()
            errors: dict[str, ZlayerError] = {}
            done: list[Operation] = [*await self._thread.run(lambda: _switch_forwarding_on(self._sysctl_path))]
            done += await self._attachments.repair(errors)
            done += await self._firewalls.open()
            await self._isolation.set_docker_bridges(self._firewalls.docker_bridges)
            await self._note_route_problem()
            # Last, because the repair may have changed the source addresses of routes.
            await self._thread.run_with_kernel(lambda kernel: kernel.end_stale_connections())
            _raise_first(list(errors.values()))
            return done

    async def remove_all(self) -> None:
        """Remove everything that this instance created on the machine, whatever state a crash left behind.

        Continues after an error and raises the first one at the end.
        """
        async with self._gate.exclusive():
            errors: list[ZlayerError] = []
            addresses: list[str] = []
            try:
                await self._load()
                addresses = [
                    address
                    for attachment in self._addresses.desired()
                    for address in (attachment.address4, attachment.address6)
                ]
            except RecordUnreadableError as exc:
                errors.append(exc)
            failed: dict[str, ZlayerError] = {}
            state = await self._thread.run_with_kernel(lambda kernel: kernel.read_state())
            await self._attachments.execute_each(plan_core.plan_removal(state, self._layout), failed)
            errors += failed.values()
            for step in (
                lambda: self._thread.run(lambda: conntrack.delete_entries(addresses, self._timeout_s)),
                self._isolation.remove,
                self._firewalls.close,
                lambda: self._thread.run(lambda: forwarding.restore_sysctls(self._sysctl_path)),
                lambda: self._thread.run(self._remove_files),
            ):
                try:
                    await step()
                except ZlayerError as exc:
                    errors.append(exc)
            self._addresses.forget()
            self._isolation.forget()
            _raise_first(errors)

    async def nameservers(self) -> tuple[str, ...]:
        """Return the host's name servers that a container can reach; empty when the host has only local stubs."""
        return await self._nameservers.usable()

    @contextlib.contextmanager
    def disturbances(self, notify: Callable[[], None]) -> Iterator[None]:
        """Call `notify` whenever a `reconcile` is due, until the block ends. Raises NetworkError.

        Reasons: another program removes our nftables table, a part of it or a link in use, or a chain of another
        firewall starts to drop packets. Notifications may be lost, so a periodic `reconcile` is still needed.
        """
        try:
            monitor = ChangeMonitor(self._is_in_use, notify)
        except OSError as exc:
            raise NetworkError("cannot listen for changes of the network", why=exc.strerror or str(exc)) from exc
        try:
            yield
        finally:
            monitor.close()

    def close(self) -> None:
        """Stop the kernel thread. Containers, rules and routes stay."""
        self._thread.close()

    @contextlib.asynccontextmanager
    async def _beside_others(self) -> AsyncIterator[None]:
        async with self._gate.shared():
            await self._load()
            yield

    async def _load(self) -> None:
        await self._isolation.load()
        await self._addresses.load()

    async def _note_route_problem(self) -> None:
        routes = await self.other_routes()
        problems = [
            f"the route {conflicts[0]} takes addresses of {text}"
            for text in (self._ranges.address_range, self._ranges.ula_prefix)
            if (conflicts := find_conflicts(text, routes))
        ]
        advice = "containers with these addresses may be unreachable: remove the route"
        self._route_problem = f"{'; '.join(problems)}; {advice}" if problems else ""

    def _is_in_use(self, name: str) -> bool:
        """Whether a table or link of this name must be repaired when it disappears; false for one that we are
        removing.
        """
        return name == self._layout.table or (
            name.startswith(self._layout.link_prefix)
            and any(name == attachment.host_link for attachment in self._addresses.desired())
        )

    def _remove_files(self) -> None:
        self._addresses.remove_file()
        self._isolation.remove_file()
        for path in self._mesh_files:
            remove_with_temporaries(path)
        for folder in self._folders:
            with contextlib.suppress(FileNotFoundError):
                folder.rmdir()


def _switch_forwarding_on(record: Path) -> tuple[Operation, ...]:
    changes = forwarding.missing_sysctls(record)
    forwarding.write_sysctls(changes, record)
    return changes


def _raise_first(errors: Sequence[ZlayerError]) -> None:
    if errors:
        for error in errors[1:]:
            errors[0].add_note(f"and: {error}")
        raise errors[0]
