"""Makes histories from seeds, and shrinks those that fail. Pure."""

import random
from collections.abc import Callable, Sequence
from typing import NamedTuple

from histories.edits import EDITS, MAX_FORMAT

KINDS = ("plain", "streaming", "copied")  # no standby, an asynchronous one, `standby: {every: 1m}`


class Step(NamedTuple):
    """An operation or a fault. The next step follows after `wait_s`, also if a command still runs."""

    action: str
    # A kind of deployment, a branch, an edit, a state of the target, or a node: `home` has the volume, `standby` its
    # copy, `other` neither
    argument: str = ""
    wait_s: float = 45.0


_NODES = ("home", "home", "home", "standby", "other")
_ACTIONS: Sequence[tuple[str, int, Sequence[str]]] = (  # with weight and arguments
    ("deploy", 4, KINDS),
    ("rollout undo", 1, ("",)),
    ("down", 2, ("",)),
    ("backup", 2, ("",)),
    ("restore", 5, ("",)),
    ("restore --undo", 3, ("",)),
    ("move", 4, ("standby", "other")),
    ("move --from-standby", 2, ("standby",)),
    ("move --former", 2, ("",)),
    ("release", 2, ("",)),
    ("node lost", 3, _NODES),
    ("node rm", 1, _NODES),
    ("power off", 5, _NODES),
    ("cut", 2, _NODES),
    ("return", 4, ("",)),
    ("return without folder", 2, _NODES),
    ("kill leader", 3, ("",)),
    ("clock ahead", 1, ("",)),
    ("target", 1, ("slow", "full", "gone")),
    ("fill disk", 1, _NODES),
)
BRANCHES = ("a", "b")
_PREVIEW_ACTIONS: Sequence[tuple[str, int, Sequence[str]]] = (
    ("ship preview", 5, BRANCHES),  # creates it, or makes a new revision
    ("write to previews", 3, ("",)),
    ("down preview", 2, BRANCHES),
    ("expire previews", 1, ("",)),
    ("renew seed", 3, BRANCHES),  # a backup, then a new preview
)
_OPERATOR_ACTIONS = ("scale", "stop", "start", "restart", "restore --all", "restore --all", "volume rm")
_WAITS_S = (0.0, 0.3, 1.0, 2.5, 6.0, 17.0, 45.0, 45.0, 150.0)


def has_edits(seed: int) -> bool:
    return seed % 3 == 2


def has_moments(steps: Sequence[Step]) -> bool:
    """Return whether the database of this history has a continuous backup."""
    return any(step.action == "moment" for step in steps)


def make_history(seed: int) -> tuple[Step, ...]:
    """Return the history of a seed: a deploy, a backup, and three to eight random steps. Every third history also
    has a preview, and one to five further steps with previews. Another third has edits of the file, and half of the
    rest has restores to moments. Two of five also get up to three everyday commands of an operator."""
    chance = random.Random(seed)
    steps = [Step("deploy", chance.choice(("streaming", *KINDS))), Step("backup", "", 17.0)]
    for action, _, arguments in chance.choices(_ACTIONS, [one[1] for one in _ACTIONS], k=chance.randint(3, 8)):
        steps.append(Step(action, chance.choice(arguments), chance.choice(_WAITS_S)))
    if seed % 3 == 1:
        first = chance.randint(2, 3)
        steps.insert(first, Step("ship preview", BRANCHES[0], chance.choice(_WAITS_S)))
        weights = [one[1] for one in _PREVIEW_ACTIONS]
        for action, _, arguments in chance.choices(_PREVIEW_ACTIONS, weights, k=chance.randint(1, 5)):
            step = Step(action, chance.choice(arguments), chance.choice(_WAITS_S))
            steps.insert(chance.randint(first + 1, len(steps)), step)
    if has_edits(seed):
        names = chance.choices([*EDITS], [edit.weight for edit in EDITS.values()], k=chance.randint(1, MAX_FORMAT))
        more = [Step("edit", name, chance.choice((*_WAITS_S, 150.0, 150.0))) for name in names]
        more += [Step("nearly fill disk", "home", 1.0)] if chance.random() < 0.25 else []
        for at, step in enumerate(more):  # the first one is early, where the service probably runs
            steps.insert(chance.randint(2, len(steps) if at else 3), step)
    if seed % 12 in (0, 3):
        for _ in range(chance.randint(1, 3)):
            noted = chance.randint(2, min(4, len(steps)))
            steps.insert(noted, Step("moment", "", chance.choice(_WAITS_S)))
            steps.insert(chance.randint(noted + 1, len(steps)), Step("restore --at", "", chance.choice(_WAITS_S)))
    if seed % 5 < 2:
        for action in chance.choices(_OPERATOR_ACTIONS, k=chance.randint(1, 3)):
            steps.insert(chance.randint(2, len(steps)), Step(action, "", chance.choice(_WAITS_S)))
    return tuple(steps)


def shrink(steps: Sequence[Step], fails: Callable[[Sequence[Step]], bool]) -> tuple[Step, ...]:
    """Return a history that still fails, and in which every step is needed for that."""
    steps = tuple(steps)
    for at in reversed(range(1, len(steps))):
        shorter = (*steps[:at], *steps[at + 1 :])
        if fails(shorter):
            return shrink(shorter, fails)
    return steps
