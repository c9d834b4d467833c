"""Keeps builds from the metadata services of clouds. Builds use the node's network, so their control group identifies
their packets. nft resolves the group's path when it loads a rule, so each build gets a new table."""

import contextlib
import logging
import os
from collections.abc import AsyncIterator
from pathlib import Path

from zlayer.base import process
from zlayer.errors import ProcessFailedError
from zlayer.node.network.firewall import nft
from zlayer.node.network.firewall.ruleset_core import render_build_removal, render_build_table
from zlayer.node.network.layout import Layout

log = logging.getLogger(__name__)

_CGROUPS = "/sys/fs/cgroup"  # nft's paths start here


@contextlib.asynccontextmanager
async def refuse_metadata(layout: Layout, group: Path, timeout_s: float) -> AsyncIterator[bool]:
    """Refuse the packets of a group of cgroup v2 to the metadata addresses. Yields False if the machine cannot do that:
    it needs Linux 5.13 with nft_socket, and nft 0.9.9."""
    rules = render_build_table(layout, os.path.relpath(group, _CGROUPS))  # noqa: ASYNC240  (both are absolute: no I/O)
    try:
        yield await _load(rules, timeout_s)
    finally:
        await _load(render_build_removal(layout), timeout_s)


async def _load(text: str, timeout_s: float) -> bool:
    """Use the program, since calls of `nft.load` must not overlap."""
    try:
        await process.run(["nft", "-f", "-"], stdin=text.encode(), timeout_s=timeout_s, fix=nft.FIX)
    except ProcessFailedError as exc:
        log.warning("nftables refused the rules of a build", extra={"why": str(exc)})
        return False
    return True
