"""Fetches the cluster's state from a target. Needs no running node, and changes nothing there."""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from urllib.parse import unquote

from zlayer.data.backups.branches_core import describe_branch, find_branches, find_watched, newest_states
from zlayer.data.backups.repositories import repository_password
from zlayer.data.backups.target_listings import read_witnesses
from zlayer.data.state.succession_core import StateSource
from zlayer.errors import ConflictError, DataBackupError, NotFoundError
from zlayer.model.storage.data import CLUSTER_REPOSITORY, Repository, repository_address
from zlayer.model.storage.generations import FIRST_WRITER
from zlayer.node.agent import Snapshot, fetch_state, list_snapshots
from zlayer.security.keys import SealingKey


def open_for_reading(
    address: str, credentials: dict[str, str], key: SealingKey, name: str = CLUSTER_REPOSITORY
) -> Repository:
    """Return a repository at the target with this address."""
    password = repository_password(key, name)
    return Repository(
        address=repository_address(address, name), password=password, credentials=credentials, is_read_only=True
    )


async def fetch_branch(
    address: str, credentials: dict[str, str], key: SealingKey, folder: Path, branch: str = "", options: str = ""
) -> tuple[Path, StateSource]:
    """Write the newest state of a branch to the folder; empty `branch`: of the only one. `options`: for the commands in
    messages. Raises ConflictError at a fork, NotFoundError, DataBackupError, MissingToolError."""

    async def list_repository(name: str) -> Sequence[Snapshot]:
        return await list_snapshots(open_for_reading(address, credentials, key, name), folder / "cache")

    listed = await list_repository(CLUSTER_REPOSITORY)
    states, command = newest_states(listed), f"zlayer backup restore --from {shlex.quote(address)}{options} --at"
    try:
        witnesses = () if branch else await read_witnesses(find_watched(listed), list_repository)
    except DataBackupError as exc:
        exc.fix = f"repeat this; to skip the search for a fork: {command} {find_branches(listed)[-1].writer}"
        raise
    branches = find_branches(listed, witnesses)
    if branch and branch not in states:
        known = (describe_branch(one) for state in states.values() for one in find_branches([state]))
        raise NotFoundError(f"the target has no branch {branch!r}", why=f"it has {' and '.join(known) or 'none'}")
    if not branch and len(branches) > 1:
        raise ConflictError(
            "the backups have a fork: several servers have continued this cluster, and nothing was restored",
            why="one may be a rehearsal, or a replaced server that has started again",
            fix="take the branch that was production:"
            + "".join(f"\n    {describe_branch(one)}\n      {command} {one.writer}" for one in branches),
        )
    state = states[branch or branches[0].writer] if states else None  # without one, `fetch_state` explains
    alternatives = list(_name_alternatives(state, states.values(), command)) if state and not branch else []
    for moved in {*map(unquote, state.values("moved") if state else ())} - {address}:
        warning = "warning: this target has moved, and lacks all later data. Unless its new address is lost, type:"
        alternatives += [warning, f"    zlayer backup restore --from {shlex.quote(moved)}{options}"]
    source = StateSource(
        address=address,
        credentials=credentials,
        target="".join(state.values("target")) if state else "",
        snapshot=state.id if state else "latest",
        wrote_at={writer: one.at for writer, one in states.items()} | {one.writer: one.wrote_at for one in branches},
        branch=describe_branch(find_branches([state])[0]) if state and len(states) > 1 else "",
        alternatives=tuple(alternatives),
    )
    return await fetch_state(open_for_reading(address, credentials, key), folder, source.snapshot), source


def _name_alternatives(taken: Snapshot, states: Iterable[Snapshot], command: str) -> Iterator[str]:
    """Yield lines for the operator. A rehearsal after which production wrote nothing looks like a recovery."""
    others = [one for one in states if one.writer != taken.writer and taken.writer != FIRST_WRITER]
    if others:
        yield f"warning: the newest state is of a restored server: {describe_branch(find_branches([taken])[0])}"
        yield "If that was only a rehearsal, take production's last state instead:"
    for state in sorted(others, key=lambda one: one.at, reverse=True):
        yield f"  {describe_branch(find_branches([state])[0])}"
        yield f"    {command} {state.writer}"
