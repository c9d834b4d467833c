"""Draws histories. A history has episodes; each starts with a healthy cluster, and ends with the repair of all
faults."""

import random
from typing import NamedTuple

LAYOUTS = {"three servers": (3, 0), "two workers": (1, 2), "two machines": (1, 1)}  # servers, workers
ROLES = ("primary", "primary", "standby", "standby", "spare", "leader", "singleton")  # at the start of the episode
ACTIONS = {  # name of the worlds' method: weight
    "power_off": 5,
    "reboot": 2,
    "isolate": 5,
    "cut_pair": 4,
    "freeze": 3,
    "kill_control": 2,
    "restart_control": 2,
    "fill_disk": 2,
    "drain": 2,
    "deploy": 1,
    "deploy_broken": 1,
    "switch_mode": 1,
    "rotate": 1,
    "restore": 1,
    "alter_system": 1,
    "reset_system": 1,
    "repair": 3,
}
# Of machines that are broken, but not dead. The fourth episode of a history has one of these
DISK_FAULTS = ("hang_disk", "break_disk", "slow_disk")
SNAPSHOTS = ("boot_snapshot", "boot_site_snapshot", "boot_all_snapshots")
CLOCK_JUMPS = ("set_clock_ahead", "set_clock_back")
BREAKAGES = (*DISK_FAULTS, *SNAPSHOTS, "boot_site_snapshot", "hang_all_disks", "flap", *CLOCK_JUMPS)
WITH_TWO_MACHINES = ("cut_pair", "lose_private_network")
LONG = 1.5  # every deadline of fencing has passed


class Step(NamedTuple):
    """A fault or a command."""

    action: str
    role: str = "primary"
    pause: float = LONG  # until the next step, in units of `NodeLimits.gone_s`
    other: str = "standby"  # the second machine of an action of `WITH_TWO_MACHINES`


class History(NamedTuple):
    """What happens to one cluster."""

    layout: str
    is_synchronous: bool
    episodes: tuple[tuple[Step, ...], ...]


def make_history(seed: int) -> History:
    chance = random.Random(seed)

    def draw(*, is_last: bool) -> Step:
        (action,) = chance.choices(list(ACTIONS), list(ACTIONS.values()))
        pauses = (0.0, chance.uniform(0, 0.2), chance.uniform(0, 0.2), chance.uniform(0.6, 1.1), LONG)
        pause = chance.choice((*pauses, *[LONG] * 5 * is_last))
        return Step(action, chance.choice(ROLES), round(pause, 3), chance.choice(ROLES))

    sizes = chance.choices((1, 2, 3, 5), k=3)
    episodes = tuple(tuple(draw(is_last=number == size - 1) for number in range(size)) for size in sizes)
    broken = (Step(chance.choice(BREAKAGES), chance.choice(ROLES)),)
    if broken[0].action in (*DISK_FAULTS, *CLOCK_JUMPS) and chance.random() < 0.5:  # a further step meets the fault
        broken = (broken[0]._replace(pause=round(chance.uniform(0, 0.6), 3)), draw(is_last=True))
    episodes += (broken,)
    if seed % 5 == 1:
        episodes += ((Step("lose_private_network", chance.choice(ROLES), 0.0, chance.choice(ROLES)),),)
    return History((*LAYOUTS, "three servers")[seed % 4], seed % 3 != 2, episodes)
