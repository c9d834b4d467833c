"""Makes the machine's other firewalls, such as Docker's or ufw's, accept the traffic of containers."""

import asyncio
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from zlayer.base import firewall_rules, process
from zlayer.base.firewall_ports import ClosedPorts, InputChains, Port
from zlayer.base.firewall_saving import FOLDER, READ_SAVING, Saving, read_saving, write_advice
from zlayer.base.routed_families import read_routed_families
from zlayer.errors import ProcessFailedError
from zlayer.node.network.firewall import nft
from zlayer.node.network.layout import Layout
from zlayer.node.network.plan_core import OpenChain

log = logging.getLogger(__name__)


class OtherFirewalls:
    """Opens chains of other firewalls. Calls must not overlap each other or those of the isolation table."""

    def __init__(self, layout: Layout, timeout_s: float) -> None:
        self._layout = layout
        self._timeout_s = timeout_s
        self._ranges = (str(layout.overlay4), str(layout.overlay6))
        self._open_at: int | None = None  # nftables generation in which every chain was open
        self.docker_bridges: tuple[str, ...] = ()  # as of the last `open`
        self.problem = ""  # chains that still drop containers' packets, and the command that opens them; empty: none
        self.saving = Saving()  # as of the last `open`
        self._inputs = InputChains(())
        self._closed: tuple[frozenset[Port], tuple[ClosedPorts, ...]] | None = None  # the last question and answer

    def find_closed_ports(self, ports: Iterable[Port]) -> tuple[ClosedPorts, ...]:
        """Return the chains that drop all visitors of some of these ports, as of the last `open`."""
        asked = frozenset(ports)
        if self._closed is None or self._closed[0] != asked:
            self._closed = asked, self._inputs.find_closed(asked)
        return self._closed[1]

    async def open(self) -> list[OpenChain]:
        """Open every chain that drops packets of containers only by its policy. Return the chains that were changed.

        Does not raise for a firewall that cannot be changed: see `problem`.
        """
        now = nft.read_generation()
        if now is not None and now == self._open_at:
            return []
        ruleset = await self._ruleset()
        self.saving = await self._read_saving()
        # Where IPv4 works, a firewall that closes only IPv6 may be intended; `doctor` warns of it
        self._inputs, self._closed = InputChains(ruleset, read_routed_families()[0]), None
        self.docker_bridges = firewall_rules.find_docker_bridges(ruleset)
        text, changed = await asyncio.to_thread(
            firewall_rules.build_accept_rules, ruleset, self._layout.link_prefix, self._ranges
        )
        if text:
            try:
                await nft.load(text, timeout_s=self._timeout_s)
            except ProcessFailedError as exc:
                log.warning("a firewall does not let containers pass", extra={"chains": changed, "why": str(exc)})
                changed = []
        self._open_at = None if text else now
        find_blocking_chains = firewall_rules.find_blocking_chains(ruleset, self._ranges, self._layout.link_prefix)
        closed = [chain for chain in find_blocking_chains if str(chain) not in changed]
        self.problem = ""
        if closed:
            problem = f"{', '.join(map(str, closed))}: these firewall chains drop packets of containers"
            commands = firewall_rules.list_chain_commands(closed, self._ranges)
            self.problem = write_advice(problem, commands, {chain.owner for chain in closed}, self.saving)
        return [OpenChain(name) for name in changed]

    async def close(self) -> None:
        """Remove the rules that `open` added. Raises ProcessFailedError."""
        text = firewall_rules.build_rule_removal(await self._ruleset(), self._layout.link_prefix)
        if text:
            await nft.load(text, timeout_s=self._timeout_s)

    async def _read_saving(self) -> Saving:
        if not await asyncio.to_thread(Path(FOLDER).exists):
            return Saving()
        try:
            done = await process.run(["/bin/sh", "-c", READ_SAVING], timeout_s=self._timeout_s, check=False)
        except ProcessFailedError:  # timeout
            return self.saving
        return read_saving(done.stdout.decode(errors="replace"))

    async def _ruleset(self) -> list[Mapping[str, Any]]:
        """Return the rules of all other tables with an input or forward hook; empty if there are none."""
        chains = [entry["chain"] for entry in await self._list("chains") if "chain" in entry]
        tables = {
            (entry["family"], entry["table"])
            for entry in chains
            if entry.get("hook") in ("input", "forward") and entry["table"] != self._layout.table
        }
        rules: list[Mapping[str, Any]] = []
        for family, table in sorted(tables):
            rules += await self._list("table", family, table)
        return rules

    async def _list(self, *words: str) -> list[Mapping[str, Any]]:
        try:
            done = await process.run(["nft", "-j", "list", *words], timeout_s=self._timeout_s, check=False, fix=nft.FIX)
            return list(msgspec.json.decode(done.stdout)["nftables"]) if done.code == 0 else []
        except (ProcessFailedError, msgspec.DecodeError, KeyError, TypeError) as exc:  # timeout, or another nft version
            log.warning("other firewalls cannot be read", extra={"asked": " ".join(words), "why": str(exc)})
            return []
