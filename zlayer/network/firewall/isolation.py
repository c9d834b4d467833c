"""Enforces which containers reach which: stores the policy for a restart and keeps the nftables table in line with
it.
"""

from pathlib import Path

import msgspec

from zlayer.errors import RecordUnreadableError
from zlayer.files import make_folder, remove_with_temporaries, write_atomically
from zlayer.model.network import Policy
from zlayer.network.addressing.reservations import Addresses
from zlayer.network.firewall import ruleset_core
from zlayer.network.firewall.table import Table
from zlayer.network.layout import Layout
from zlayer.network.linux.kernel_thread import KernelThread
from zlayer.network.locks import CoalescedCall
from zlayer.network.plan_core import ChangeElements, LoadTable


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
            self._policy = policy
            await self._thread.run(lambda: self._write(policy))

    async def apply(self) -> None:
        """Change the table's elements to match policy and attachments. Raises ProcessFailedError."""
        await self._apply()

    async def repair(self) -> list[LoadTable | ChangeElements]:
        """Read the table from the kernel, repair it if it differs, and return what was done."""
        return await self._table.ensure(self._elements())

    async def count_offline_packets(self) -> int:
        """Return how many packets of offline containers were refused. Raises ProcessFailedError."""
        return await self._table.read_counter("offline_refused")

    async def remove(self) -> None:
        """Remove the nftables table, if it exists."""
        await self._table.delete()

    def forget(self) -> None:
        """Discard the cached policy, so that the next `load` reads it from disk."""
        self._policy = None

    def remove_file(self) -> None:
        remove_with_temporaries(self._path)

    async def _apply_turn(self) -> None:
        await self._table.apply(self._elements())

    def _elements(self) -> ruleset_core.Elements:
        inputs = self._addresses.desired(), self._policy or Policy()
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
