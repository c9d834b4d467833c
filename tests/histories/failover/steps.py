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
# The second machine is off meanwhile, and forms a majority with the first. The third returns after the step's pause
OUTVOTING = "outvote_with_snapshot"
WITH_TWO_MACHINES = ("cut_pair", "lose_private_network", OUTVOTING)
POOLS = ("fixed", "growing", "idle")
WEB_SCALES = ("", "rps", "concurrency", "replicas")
LONG = 1.5  # every deadline of fencing has passed
EXITING = 5.0  # a database has kept exiting for long enough, also with the short deadlines of real histories


class Step(NamedTuple):
    """A fault or a command."""

    action: str
    role: str = "primary"
    pause: float = LONG  # until the next step, in units of `NodeLimits.gone_s`
    other: str = "standby"  # the second machine of an action of `WITH_TWO_MACHINES`


class App(NamedTuple):
    """How the database's app reacts to a pause."""

    # fixed: one connection on each machine. growing: requests keep arriving, and each opens a connection if all are
    # busy. idle: the pools hold every connection all the time
    pool: str = "fixed"
    # The target by which the service `web` scales, or `replicas` for a fixed number. With that service, the nodes are
    # so full that the others cannot hold everything of a lost one. Empty: there is no such service
    web: str = ""


class History(NamedTuple):
    """What happens to one cluster."""

    layout: str
    is_synchronous: bool
    episodes: tuple[tuple[Step, ...], ...]
    app: App = App()


def make_history(seed: int, *, has_app: bool = True) -> History:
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
    app = App(chance.choice(POOLS), chance.choice(WEB_SCALES)) if has_app else App()
    if app != App():  # the usual faults seldom lose a machine of a healthy cluster
        episodes = ((Step("power_off", chance.choice(("primary", "standby"))),), *episodes)
    if has_app and seed % 5 == 3:
        episodes += ((Step("break_database", pause=EXITING),),)
    return History((*LAYOUTS, "three servers")[seed % 4], seed % 3 != 2, episodes, app)


def make_etcd_history(seed: int) -> History:
    """Draw faults of the servers' etcd, which only real worlds have."""
    chance = random.Random(seed)
    closed = Step("close_peer_port", chance.choice(ROLES), round(chance.uniform(2.0, 3.0), 3))
    absent = chance.choice(("primary", "primary", "standby", "spare"))
    forgetful = chance.choice([role for role in ("primary", "standby", "spare") if role != absent])
    pause = chance.choice((chance.uniform(0.3, 0.8), chance.uniform(LONG, 4.0)))
    outvoted = Step(OUTVOTING, forgetful, round(pause, 3), absent)
    return History("three servers", seed % 3 != 2, ((closed,), (outvoted,)), App(chance.choice(POOLS)))
