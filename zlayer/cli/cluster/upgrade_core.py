"""Decides which node of a cluster to upgrade next, and whether it may be restarted now. Pure.

Servers come first, the leader last among them, then the workers: one at a time, each when the node before is ready. No
server is restarted while the loss of one more would cost the quorum.
"""

import re
import shlex
from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from zlayer.errors import InvalidError
from zlayer.model.cluster_api import ClusterView, NodeSummary

_RELEASE = re.compile(r"(\d+)\.(\d+)(?:\.\d+)?[a-z0-9.]*", re.ASCII)
_FAULT_TOLERANT_SERVERS = 3  # with fewer servers each restart costs the quorum, so none has to wait
_REPORTING = ("ready", "behind")


class Turn(msgspec.Struct, frozen=True, kw_only=True):
    """One node in the order of the upgrade."""

    name: str
    role: Literal["leader", "server", "worker"]
    release: str  # the node's current release
    state: str
    turn: Literal["done", "next", "later", "away"]


class Advice(msgspec.Struct, frozen=True, kw_only=True):
    """What to do now. Without `next` and `obstacle`, every node is upgraded."""

    release: str  # the new release
    turns: tuple[Turn, ...]
    next: str = ""  # the node to upgrade now
    words: tuple[str, ...] = ()  # commands to type on that node, as root
    obstacle: str = ""  # why no node may be restarted now, and what to do
    will_pass: bool = False  # the obstacle is temporary


def target_release(requested: str, nodes: Iterable[NodeSummary], own_release: str) -> str:
    """Return the requested release, else the newest of all nodes and of this command line. Raises InvalidError."""
    if requested:
        if not _RELEASE.fullmatch(requested):
            raise InvalidError(f"{requested!r} is not a release of zlayer", fix="write it as 0.8.0")
        return requested
    return max((own_release, *(node.version for node in nodes)), key=release_key)


def advise(nodes: Sequence[NodeSummary], cluster: ClusterView, release: str) -> Advice:
    """Return the next step of an upgrade to `release`."""
    ordered = sorted(nodes, key=_upgrade_order)
    outdated = [node for node in ordered if node.version != release]
    upgradable = [node for node in outdated if node.state in _REPORTING]

    def turn(node: NodeSummary) -> Literal["done", "next", "later", "away"]:
        if node not in outdated:
            return "done"
        if node not in upgradable:
            return "away"
        return "next" if node is upgradable[0] else "later"

    turns = tuple(
        Turn(
            name=node.name,
            role="leader" if node.is_leader else node.role,
            release=node.version,
            state=node.state,
            turn=turn(node),
        )
        for node in ordered
    )
    advice = Advice(release=release, turns=turns)
    if not outdated:
        return advice
    if skipped := _skipped_release(outdated, nodes, release):
        return msgspec.structs.replace(advice, obstacle=skipped)
    starting = [node.name for node in nodes if node not in outdated and node.state != "ready"]
    if starting:
        why = f"{_join_names(starting)} runs {release} and is not ready yet: zlayer node describe {starting[0]}"
        return msgspec.structs.replace(advice, obstacle=why, will_pass=True)
    if not upgradable:
        names = _join_names([node.name for node in outdated])
        remove = f"zlayer node rm {outdated[0].name} --force"
        why = f"{names} does not report: start {release} there, or remove the node: {remove}"
        return msgspec.structs.replace(advice, obstacle=why)
    if upgradable[0].role == "server" and (risk := _quorum_risk(cluster)):
        return msgspec.structs.replace(advice, obstacle=risk, will_pass=True)
    return msgspec.structs.replace(advice, next=upgradable[0].name, words=upgrade_commands(release))


def upgrade_commands(release: str) -> tuple[str, ...]:
    """Return the commands for a node where the new release is installed beside the old one (docs/install.md)."""
    program = shlex.quote(f"/opt/zlayer/{release}/bin/zlayer")
    return (f"{program} --version && ln -sfn {program} /usr/local/bin/zlayer && systemctl restart zlayer",)


def _upgrade_order(node: NodeSummary) -> tuple[bool, bool, str]:
    return node.role == "worker", node.is_leader, node.name


def _quorum_risk(cluster: ClusterView) -> str:
    """Return why no server may be restarted now; empty when one may."""
    silent = [server.name or server.host for server in cluster.servers if server.state == "silent"]
    if cluster.may_fail < 0:
        return f"too few servers answer, so the cluster has no quorum: start {_join_names(silent)} first"
    if len(cluster.servers) >= _FAULT_TOLERANT_SERVERS and cluster.may_fail < 1:
        return (
            f"without another server the cluster would lose its quorum: "
            f"{f'start {_join_names(silent)} first' if silent else 'one still has to catch up'}; zlayer cluster status"
        )
    return ""


def _skipped_release(outdated: Sequence[NodeSummary], nodes: Sequence[NodeSummary], release: str) -> str:
    """Return why the upgrade must not skip a release; empty when it does not. Only adjacent releases work in one
    cluster; a lone node may skip any."""
    oldest = min(release_key(node.version) for node in outdated)
    target = release_key(release)
    if len(nodes) < 2 or target[0] != oldest[0] or target[1] <= oldest[1] + 1:
        return ""
    between = f"{oldest[0]}.{oldest[1] + 1}"
    return f"{release} does not work beside {oldest[0]}.{oldest[1]}: upgrade all nodes to {between} first"


def release_key(release: str) -> tuple[int, int, tuple[int, ...]]:
    """Return a key that sorts 0.10.0 after 0.9.1, and invalid releases first."""
    numbers = [int(digits) for digits in re.findall(r"\d+", release)[:3]]
    return (numbers[0], numbers[1], tuple(numbers[2:])) if len(numbers) > 1 else (0, 0, ())


def _join_names(names: Sequence[str]) -> str:
    return ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
