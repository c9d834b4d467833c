"""Finds the branches at a target by the tags of its snapshots. Pure.

Each snapshot of the state lists the writers that its own one supersedes, each until a time. A writer with a later
snapshot has continued, and is a branch again.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime

from zlayer.model.storage.data import STATE
from zlayer.model.storage.lineage_core import Branch, Lineage
from zlayer.node.agent import Snapshot


def state_tags(lineage: Lineage, target: str, host: str) -> tuple[str, ...]:
    """Return what a snapshot of the state has beside its stamp."""
    return (
        f"target:{target}",
        f"host:{re.sub(r'[^A-Za-z0-9.-]', '-', host)}",
        f"since:{lineage.writers[-1].since}",
        *(f"supersedes:{writer}:{until}" for writer, until in lineage.supersedes.items()),
        *(f"apart:{name}" for name in lineage.apart),
    )


def newest_states(listed: Iterable[Snapshot]) -> Mapping[str, Snapshot]:
    """Return the last state of each writer."""
    return {one.writer: one for one in sorted(listed, key=lambda one: one.at) if STATE in one.tags}


def find_branches(listed: Iterable[Snapshot], data: Iterable[Snapshot] = ()) -> Sequence[Branch]:
    """Return the branches, the oldest first. `listed`: the cluster's repository. `data`: see `select_witnesses`."""
    states, superseded = newest_states(listed), dict[str, float]()
    for state in states.values():
        for writer, _, until in (value.partition(":") for value in state.values("supersedes")):
            superseded[writer] = max(_read_time(until), superseded.get(writer, 0.0))
    wrote_at = {one.writer: one.at for one in sorted((*states.values(), *data), key=lambda one: one.at)}
    writers = [
        Branch(writer=writer, host="".join(state.values("host")), since=_since(state), wrote_at=wrote_at[writer])
        for writer, state in sorted(states.items(), key=lambda item: _since(item[1]))
    ]
    # With wrong clocks, two writers can supersede each other
    return [one for one in writers if one.wrote_at > superseded.get(one.writer, 0.0)] or writers


def find_watched(listed: Sequence[Snapshot]) -> Mapping[str, float]:
    """Return the `Lineage.apart` of all branches, each with the time from which its snapshots can show a fork."""
    states = newest_states(listed)
    branches = reversed(find_branches(listed)) if len(states) > 1 else ()
    return {name: branch.since for branch in branches for name in states[branch.writer].values("apart")}


def select_witnesses(watched: Mapping[str, float], repository: str, listed: Iterable[Snapshot]) -> list[Snapshot]:
    """Return the snapshots of a repository with data that show how long their writer has run."""
    named = (("/".join((repository, *one.values("service"))), one) for one in listed)
    return [one for name, one in named if name in watched and one.at > watched[name]]


def describe_branch(branch: Branch) -> str:
    """Return what lets an operator recognize a branch."""
    since, last = (f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} UTC" for at in (branch.since, branch.wrote_at))
    began = f"restored {since}" if branch.since else "never restored"
    return f"{branch.writer} ({f'on {branch.host}, ' if branch.host else ''}{began}, last wrote {last})"


def _since(state: Snapshot) -> float:
    return max(map(_read_time, state.values("since")), default=0.0)


def _read_time(text: str) -> float:
    return float(text) if re.fullmatch(r"[0-9]{1,11}(\.[0-9]+)?", text) else 0.0
