"""Reduces the list of problems to what a caller may see."""

from collections.abc import Callable, Iterable

import msgspec

from zlayer.model.problems import ProblemList, ProblemView


def select_visible(listed: ProblemList, is_visible: Callable[[str], bool]) -> ProblemList:
    """Return what affects the caller. `is_visible` gets a deployment's name, or an empty one for the cluster."""
    if is_visible(""):
        return listed
    return ProblemList(
        problems=_select(listed.problems, is_visible),
        solved=_select(listed.solved, is_visible),
        changes=_select(listed.changes, is_visible),
    )


def _select(views: Iterable[ProblemView], is_visible: Callable[[str], bool]) -> tuple[ProblemView, ...]:
    """Return the problems that affect a limited caller. The cause of a node's problem may name other deployments."""
    selected = []
    for view in views:
        services = tuple(name for name in view.services if is_visible(name.partition("/")[0]))
        if view.deployment and is_visible(view.deployment):
            fix = "" if view.part_of.startswith("disk/") else view.fix  # it names the disk's largest user
            selected.append(msgspec.structs.replace(view, services=services, fix=fix))
        elif services:
            selected.append(
                msgspec.structs.replace(view, services=services, cause="", command="", fix="", deployment="")
            )
    return tuple(selected)
