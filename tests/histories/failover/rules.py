"""Plays a history in a world, and checks the promises of docs/failover.md after each episode."""

import abc
import asyncio
import dataclasses
import itertools
from collections.abc import Iterable, Iterator
from typing import Any

from rig.data.row_client import Ack, longest_pause_s

from histories.failover.steps import DISK_FAULTS, LAYOUTS, LONG, OUTVOTING, SNAPSHOTS, WITH_TWO_MACHINES, History, Step
from zlayer.config import NodeLimits, SchedulerLimits

THAW_S = 2.0  # a singleton or an asynchronous primary may run so long after its frozen machine continues
SETTLE_S = 600.0
UNNOTICED_S = 10.0  # a pause of this length is no interruption
RESET_SEEN_S = 3.0  # until its next check, the leader cannot know that a user has removed the synchronous standby
LOSSES = ("power_off", "isolate", "freeze")
CUTS = ("cut_pair", "flap", "lose_private_network")
BOOTS = ("reboot", "boot_snapshot", "close_peer_port")
FAULTS = (*LOSSES, *CUTS, *DISK_FAULTS, *BOOTS, "kill_control", "restart_control")
UNREPORTED_S = 60.0  # for so long, clients may be unable to write without a problem in `zlayer status`
REPLICATION_LAG_S = 2.0
JUMP_S = 3600.0
HUNG_DISK_S = 60.0  # until writes resume with a synchronous standby
EXITING_S = 180.0  # the same, if the database no longer starts
# A full node has room for six replicas of `web`, and a little more for small services. The database takes two places.
PLACES = 6
SPARE_PLACES = 0.4
DATABASE_PLACES = 2
WEB_HOST = "shop.test"


class ViolationError(Exception):
    """An invariant does not hold."""


class World(abc.ABC):
    """A cluster with the database `shop/db`, a singleton, and a client on each machine. For each of `steps.ACTIONS`, it
    has a coroutine that takes a machine's name; those of `steps.WITH_TWO_MACHINES` take two."""

    def __init__(self, history: History, limits: NodeLimits) -> None:
        self.servers, workers = LAYOUTS[history.layout]
        self.names = [f"node-{number + 1}" for number in range(self.servers + workers)]
        self.limits = limits
        self.is_synchronous = history.is_synchronous  # in the file
        self.app = history.app
        self.memory_bytes = 0  # of each node
        self.max_connections = 100  # the user's last setting
        self.placement: dict[str, Any] = {}  # of the database
        self.acks: list[Ack] = []
        self.beats: list[Ack] = []  # moments at which the singleton ran; `client` is its machine
        self.web_beats: list[Ack] = []  # the same for the replicas of `web`
        self.thawed_at: list[float] = []
        self.snapshot_age_s = 20.0
        self.erased: set[int] = set()  # rows that a return to snapshots has taken from every disk
        self.outvoted_at = 0.0  # when a server's snapshot began to form a majority

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def database(self, image: str, change: int, *, is_broken: bool = False) -> dict[str, Any]:
        """Return the service `db`."""
        return {
            "image": {"name": image},
            "env": {"CHANGE": str(change), "TOKEN": "$S:token"},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "volumes": [{"name": "data", "target": "/data"}],
            "placement": self.placement,
            "backup": {"schedule": "never", "method": "files"},
            "standby": {} if self.is_synchronous else {"synchronous": False},
            "resources": self._take_places(DATABASE_PLACES) if self.app.web else {},
        } | ({"command": {"entrypoint": ["false"]}} if is_broken else {})

    def web(self) -> dict[str, Any]:
        """Return the size and the scale of the service `web`. Its `max` is more than the nodes can hold."""
        free = PLACES * len(self.names) - 2 * DATABASE_PLACES
        most = free + 2
        scales = {
            "rps": {"min": 2, "max": most, "targets": {"rps": 1}},
            "concurrency": {"min": 2, "max": most, "targets": {"concurrency": 3}},
            # With more, a machine that returns could lack the room for a standby
            "replicas": {"mode": "fixed", "replicas": free - PLACES + len(self.names) - 2},
        }
        return {"resources": self._take_places(1), "scale": scales[self.app.web]}

    def has_full_nodes(self, ready: int) -> bool:
        """Return whether so many replicas of an autoscaled `web` fill the nodes, so that the others wait for ever."""
        return self.app.web != "replicas" and ready >= PLACES * len(self.names) - 2 * DATABASE_PLACES

    def _take_places(self, count: int) -> dict[str, str]:
        place_bytes = self.memory_bytes * SchedulerLimits().memory_overcommit / (PLACES + SPARE_PLACES)
        return {"memory": f"{count * (int(place_bytes) >> 20)}Mi"}

    @abc.abstractmethod
    async def repair(self, name: str) -> None:
        """End all faults and drains."""

    @abc.abstractmethod
    async def take_snapshot(self, name: str) -> None:
        """Copy the machine's disk, as its provider would."""

    @abc.abstractmethod
    async def restore_snapshot(self, name: str) -> None:
        """Give a machine without power the disk of its snapshot."""

    async def boot_snapshot(self, name: str, *, with_all: bool = False) -> None:
        await self.take_snapshot(name)
        await asyncio.sleep(self.snapshot_age_s)
        for one in self.names if with_all else [name]:
            await self.power_off(one)
        await self.restore_snapshot(name)
        await self.repair("")

    async def boot_site_snapshot(self, name: str) -> None:
        await self.boot_snapshot(name, with_all=True)

    async def boot_all_snapshots(self, name: str) -> None:
        """Return all machines to snapshots, of which that of `name` is the oldest."""
        await self.take_snapshot(name)
        await asyncio.sleep(self.snapshot_age_s)
        copied_at = self.now()
        for one in sorted({*self.names} - {name}):
            await self.take_snapshot(one)
        await asyncio.sleep(5)
        for one in self.names:
            await self.power_off(one)
        self.erased |= {ack.row for ack in self.acks if ack.at > copied_at - REPLICATION_LAG_S}
        for one in self.names:
            await self.restore_snapshot(one)
        await self.repair("")

    @abc.abstractmethod
    async def jump_clock(self, name: str, seconds_s: float) -> None:
        """Change the machine's wall clock for the rest of the history."""

    async def set_clock_ahead(self, name: str, seconds_s: float = JUMP_S) -> None:
        """A running control process keeps its own steady time, so it also restarts with the wrong one."""
        await self.jump_clock(name, seconds_s)
        await asyncio.sleep(2 * self.limits.lease_s)
        await self.restart_control(name)

    async def set_clock_back(self, name: str) -> None:
        await self.set_clock_ahead(name, -JUMP_S)

    async def hang_all_disks(self, name: str) -> None:
        for one in self.names:
            await self.hang_disk(one)

    async def flap(self, name: str) -> None:
        """Cut the machine off again and again, for about the length of its lease."""
        for share in (0.3, 1.2, 0.6, 1.6, 0.9):
            await self.isolate(name)
            await asyncio.sleep(share * self.limits.lease_s)
            await self.repair("")
            await asyncio.sleep(share * self.limits.lease_s / 2)

    @abc.abstractmethod
    async def start_site(self, name: str) -> None:
        """Deploy a site whose only replica is on this machine, and wait until every machine serves it."""

    @abc.abstractmethod
    async def visit(self, name: str) -> tuple[bool, bool]:
        """Return whether a visitor of this machine gets 200 for `/.zlayer/ready`, and for the site's page."""

    async def lose_private_network(self, name: str, home: str) -> None:
        """Cut the machine off from the others, but not from visitors. `home` has the site's replica."""
        await self.start_site(home)
        await self.isolate(name)
        await asyncio.sleep(UNREPORTED_S)
        is_ready, has_page = await self.visit(name)
        if is_ready and not has_page:
            raise ViolationError("a machine that is cut off has served no page for a minute, and is still ready")
        if await self.list_problems() == []:
            raise ViolationError("a machine has been cut off for a minute, and `zlayer status` names no problem")

    @abc.abstractmethod
    async def read_standby(self) -> dict[str, Any]:
        """Return the standby as the API shows it; nothing if no server answers."""

    @abc.abstractmethod
    async def predict(self, name: str) -> list[dict[str, Any]] | None:
        """Return what `zlayer cluster status` says would happen if the machine failed; None: it does not list it."""

    @abc.abstractmethod
    async def find_roles(self) -> dict[str, str]:
        """Return the machines of `primary` and `leader`; nothing while a node, a rollout or a command is not ready."""

    @abc.abstractmethod
    async def read_database(self, *, of_standby: bool = False) -> tuple[set[int], int] | None:
        """Return the rows, and the `max_connections` of the settings; None: it does not answer."""

    @abc.abstractmethod
    async def list_problems(self) -> list[str] | None:
        """Return the problems of `zlayer status` on a healthy server; None: there is no such server."""

    @abc.abstractmethod
    async def count_kept_copies(self) -> int:
        """Return the number of former copies that do not expire."""

    def list_wrongly_replaced(self) -> list[str]:
        """Return the servers that have replaced their copy of the store, although no disk is from a snapshot."""
        return []


@dataclasses.dataclass
class Episode:
    """What happened between two moments at which the cluster was healthy."""

    steps: tuple[Step, ...]
    roles: dict[str, str]
    standby: dict[str, Any]
    kept_copies: int
    begun_at: float
    step_ends: list[float] = dataclasses.field(default_factory=list)
    standby_nodes: set[str] = dataclasses.field(default_factory=set)  # after each step
    # By the number of a step that loses a machine: the time, and what `cluster status` said
    predictions: dict[int, tuple[float, list[dict[str, Any]]]] = dataclasses.field(default_factory=dict)
    lost: set[int] = dataclasses.field(default_factory=set)
    after: "Episode | None" = None  # the healthy cluster at the end

    def has(self, *actions: str) -> bool:
        return any(step.action in actions for step in self.steps)

    @property
    def has_failed_over(self) -> bool:
        return self.standby.get("failover_at") != self.after.standby.get("failover_at")


def promises_no_loss(world: World, episode: Episode) -> bool:
    was_on_only_server = world.servers == 1 and "node-1" in {*episode.standby_nodes, episode.after.roles["primary"]}
    return world.is_synchronous and not was_on_only_server and not episode.has("switch_mode", "reset_system")


def find_overlaps(acks: Iterable[Ack], thawed_at: Iterable[float]) -> Iterator[Ack]:
    """Yield the answers to requests that were sent after a later process had answered."""
    first_at: dict[float, float] = {}
    for ack in sorted(acks, key=lambda ack: ack.at):
        first_at.setdefault(ack.server, ack.at)
        is_replaced = any(server > ack.server and at <= ack.sent_at for server, at in first_at.items())
        if is_replaced and not any(at <= ack.at <= at + THAW_S for at in thawed_at):
            yield ack


def check_one_at_a_time(world: World, episode: Episode) -> Iterator[str]:
    acks, beats = ([one for one in ones if one.at > episode.begun_at] for ones in (world.acks, world.beats))
    if episode.has("reset_system") and episode.has("isolate", *DISK_FAULTS):
        acks = []  # the exception of the guide: the user has ended the waiting of a database that cannot be stopped
    for ack in find_overlaps(acks, () if promises_no_loss(world, episode) else world.thawed_at):
        yield f"two primaries acknowledge commits: {ack}"
    for beat in find_overlaps(beats, world.thawed_at):
        yield f"the singleton runs twice: {beat}"


def check_rows(world: World, episode: Episode) -> Iterator[str]:
    if not episode.lost or episode.has("restore", "reset_system", OUTVOTING):
        return
    if promises_no_loss(world, episode):
        yield f"acknowledged rows are lost: {len(episode.lost)}"
    if not episode.has_failed_over or (len(episode.steps) == 1 and "are lost" not in episode.after.standby["failover"]):
        yield "a loss of rows is not reported"
    if episode.after.kept_copies <= episode.kept_copies:
        yield "the copy with the lost rows expires"


def check_outvoted_rows(world: World, episode: Episode) -> Iterator[str]:
    """Rows that the majority has forgotten stay in a copy. They return to the database, unless that has served clients
    before their machine was back."""
    if not (episode.lost and episode.has(OUTVOTING)):
        return
    if episode.after.kept_copies <= episode.kept_copies:
        yield f"no lasting copy has the rows that the database lacks: {len(episode.lost)}"
    has_served = any(world.outvoted_at < ack.sent_at and ack.at < episode.step_ends[0] for ack in world.acks)
    earlier = episode.lost & {ack.row for ack in world.acks if ack.sent_at < world.outvoted_at}
    if earlier and world.is_synchronous and not has_served:
        yield f"the database serves without rows whose machine has returned in time: {len(earlier)}"


def check_members(world: World, _episode: Episode) -> Iterator[str]:
    for name in world.list_wrongly_replaced():
        yield f"a healthy server has given up its copy of the store: {name}"


def check_healthy_pair(world: World, episode: Episode) -> Iterator[str]:
    """The primary accepts writes for as long as no step harms it, its standby, or the link between them."""
    primary, standby, until = episode.roles["primary"], episode.roles["standby"], episode.begun_at
    for step, ended_at in zip(episode.steps, episode.step_ends, strict=True):
        name = episode.roles[step.role]
        is_harmless = {
            "cut_pair": {name, episode.roles[step.other]} != {primary, standby},
            "kill_control": name != primary,
            # Without a majority, the control process of one of several servers does not start
            "restart_control": name != primary or world.servers == 1 or until == episode.begun_at,
            "switch_mode": True,
            "repair": True,
        }.get(step.action, step.action in FAULTS and name not in (primary, standby))
        if not is_harmless:
            break
        until = ended_at
    servers = {ack.server for ack in world.acks if episode.begun_at < ack.at < until}
    if (pause_s := longest_pause_s(world.acks, primary, episode.begun_at, until)) > UNNOTICED_S or len(servers) > 1:
        yield f"a healthy primary stops accepting writes: for {pause_s:.0f} s"


def check_deadlines(world: World, episode: Episode) -> Iterator[str]:
    """After a single loss that leaves a majority, the others' work resumes in time."""
    step, roles, span = episode.steps[0], episode.roles, (episode.begun_at, episode.step_ends[0])
    name, limits, is_synchronous = roles[step.role], world.limits, episode.standby.get("is_synchronous")
    is_only_server = world.servers == 1 and name == "node-1"
    if step.action not in LOSSES or (is_only_server and (step.action, name) != ("isolate", roles["primary"])):
        return
    fenced_s, most_s = limits.gone_s + 25, 25 if name == roles["leader"] else 15
    if name == roles["primary"] and not is_only_server:
        most_s = 30 if is_synchronous else fenced_s
    for client in [name] if is_only_server else sorted({*world.names} - {name}):
        if (pause_s := longest_pause_s(world.acks, client, *span)) > most_s:
            yield f"writes resume too late: after {pause_s:.0f} s on {client}"
    beats = [beat._replace(client="") for beat in world.beats if beat.client != name]
    if not is_only_server and longest_pause_s(beats, "", *span) > fenced_s:
        yield "the singleton does not move"


def check_reasons(world: World, episode: Episode) -> Iterator[str]:
    step, has_moved = episode.steps[0], episode.after.roles["primary"] != episode.roles["primary"]
    reasons = (*{*FAULTS} - {"restart_control"}, *SNAPSHOTS, OUTVOTING, "fill_disk", "drain", "break_database")
    if episode.has_failed_over and not episode.has(*reasons):
        yield "a failover has no reason"
    if has_moved and not episode.has_failed_over and not episode.has("drain", "restore", OUTVOTING):
        yield "a failover is not reported"
    has_leader = world.servers > 1 or episode.roles["primary"] != "node-1"
    must_move = step[:3] == ("fill_disk", "primary", LONG) and episode.standby.get("is_synchronous") and has_leader
    if must_move and not any(episode.step_ends[0] - 5 < ack.at < episode.step_ends[0] for ack in world.acks):
        yield "the database stays on a full disk"


def check_broken_disk(world: World, episode: Episode) -> Iterator[str]:
    """A synchronous standby takes over from a broken disk, and commits do not wait for a standby that has one."""
    step, roles = episode.steps[0], episode.roles
    is_only_server = world.servers == 1 and roles[step.role] == "node-1"
    if step.action not in DISK_FAULTS or is_only_server:
        return
    if roles[step.role] != roles["primary"] or episode.standby.get("is_synchronous"):
        span = (episode.begun_at, episode.step_ends[0])
        for client in sorted({*world.names} - {roles[step.role]}):
            if (pause_s := longest_pause_s(world.acks, client, *span)) > HUNG_DISK_S:
                yield f"writes resume too late after a fault of a disk: after {pause_s:.0f} s on {client}"


def check_broken_database(world: World, episode: Episode) -> Iterator[str]:
    """A synchronous standby takes over from a database that no longer starts."""
    if episode.steps[0].action == "break_database" and episode.standby.get("is_synchronous"):
        for client in world.names:
            if (pause_s := longest_pause_s(world.acks, client, episode.begun_at, episode.step_ends[0])) > EXITING_S:
                yield f"writes resume too late after the database's last start: after {pause_s:.0f} s on {client}"


def check_predictions(world: World, episode: Episode) -> Iterator[str]:
    """The loss of one machine is never worse than `cluster status` has said just before: writes resume in the predicted
    time, or it has said that they would not."""
    for number, (at, dependents) in episode.predictions.items():
        name, span = episode.roles[episode.steps[number].role], (at, episode.step_ends[number])
        said = {one["subject"]: one for one in dependents}
        earlier = zip(episode.steps[:number], (episode.begun_at, *episode.step_ends), strict=False)
        if any(step.action == "reset_system" and at < begun_at + RESET_SEEN_S for step, begun_at in earlier):
            continue
        returns = episode.steps[number].action == "reboot"
        beats = [beat._replace(client="") for beat in world.beats if returns or beat.client != name]
        pauses_s = {
            "shop/db": max(longest_pause_s(world.acks, client, *span) for client in {*world.names} - {name}),
            "shop/one": longest_pause_s(beats, "", *span),
        }
        if any(at - UNNOTICED_S < beat.at <= at for beat in world.web_beats):
            others = [beat._replace(client="") for beat in world.web_beats if returns or beat.client != name]
            pauses_s["shop/web"] = longest_pause_s(others, "", *span)
        if not any(at - UNNOTICED_S < ack.at <= at for ack in world.acks):
            del pauses_s["shop/db"]  # it was down before, such as while it waits for its standby after a boot
        for service, pause_s in pauses_s.items():
            predicted = said.get(service, {"down_s": 0.0, "text": "nothing stops"})
            if predicted["down_s"] is not None and pause_s > max(predicted["down_s"], UNNOTICED_S):
                yield f"{service} is down for {pause_s:.0f} s without {name}, but predicted was: {predicted['text']}"
        is_cause = all(step.action in ("repair", "deploy", "rotate") for step in episode.steps[number + 1 :])
        is_cause &= number == min(episode.predictions) and not episode.has("restore", "reset_system")
        if episode.lost and is_cause and not said.get("shop/db", {}).get("may_lose_commits"):
            yield f"rows are lost without {name}, which was not predicted"


def is_single_loss(steps: tuple[Step, ...]) -> bool:
    """Return whether the last step loses a machine while all others and their links work."""
    since_repair = itertools.takewhile(lambda step: step.action != "repair", reversed(steps[:-1]))
    if any(step.action == "reboot" and not step.pause for step in steps[-2:-1]):
        return False  # that machine has not started yet
    lasting = (*LOSSES, "cut_pair", "lose_private_network", "kill_control", "fill_disk", *DISK_FAULTS)
    return steps[-1].action in (*LOSSES, "reboot") and not any(step.action in lasting for step in since_repair)


CHECKS = (
    check_one_at_a_time,
    check_healthy_pair,
    check_deadlines,
    check_rows,
    check_outvoted_rows,
    check_members,
    check_reasons,
    check_broken_disk,
    check_broken_database,
    check_predictions,
)


async def pause_and_check_status(world: World, pause_s: float) -> None:
    """Let time pass. While no client can write for a minute, `zlayer status` must name a problem."""
    until = world.now() + pause_s
    while (left_s := until - world.now()) > 0:
        await asyncio.sleep(min(left_s, 20.0))
        is_down = world.now() > world.acks[-1].at + UNREPORTED_S
        if is_down and await world.list_problems() == [] and world.now() > world.acks[-1].at + UNREPORTED_S:
            raise ViolationError("no client has written for a minute, and `zlayer status` names no problem")


async def settle(world: World, limit_s: float = SETTLE_S) -> tuple[Episode, set[int]]:
    """Wait until all clients write, the singleton runs, and the standby could take over. Return that state, and the
    rows that the database lacks."""
    deadline, good, own = world.now() + limit_s, 0, None
    while world.now() < deadline:
        since, before = world.now(), own
        await asyncio.sleep(world.limits.lease_s / 2)
        acknowledged = {ack.row for ack in world.acks} - world.erased
        standby, roles = await world.read_standby(), await world.find_roles()
        own = copied = None
        if roles and standby.get("state") == "streaming":
            own, copied = await world.read_database(), await world.read_database(of_standby=True)
        # Fixed replicas do not yield, so they may leave the standby only the room on the only server
        has_choice = len(world.names) > 2 and (world.servers > 1 or world.app.web != "replicas")
        can_wait = world.is_synchronous and (has_choice or standby.get("node") != "node-1")
        conditions = {
            "writes": {ack.client for ack in world.acks[-200:] if ack.sent_at > since} == {*world.names},
            "singleton": world.beats and world.beats[-1].at > since,
            "nodes and rollouts": roles,
            "standby": standby.get("state") == "streaming" and standby.get("is_synchronous", False) == can_wait,
            "standby's rows and settings": before and own and copied and before[0] <= copied[0] and own[1] == copied[1],
        }
        good = good + 1 if all(conditions.values()) else 0
        if good == 2:
            roles |= {"standby": standby["node"], "singleton": world.beats[-1].client}
            roles["spare"] = min({*world.names} - {roles["primary"], roles["standby"]}, default="node-1")
            return Episode((), roles, standby, await world.count_kept_copies(), world.now()), acknowledged - own[0]
    raise ViolationError(
        f"the cluster does not recover: {[name for name, ok in conditions.items() if not ok]} {standby}"
    )


async def play(world: World, history: History, log: list[str]) -> None:
    """Raise ViolationError at the first violation."""
    episode, lost = await settle(world)
    for episode.steps in history.episodes:
        log.append(f"{world.now():.0f}: {episode.roles}")
        episode.standby_nodes = {episode.roles["standby"]}
        for number, step in enumerate(episode.steps):
            names = [episode.roles[role] for role in (step.role, step.other)][: 1 + (step.action in WITH_TWO_MACHINES)]
            log.append(f"{world.now():.0f}: {step.action} {' '.join(names)}")
            if is_single_loss(episode.steps[: number + 1]) and (said := await world.predict(names[0])) is not None:
                episode.predictions[number] = world.now(), said
                log.append(f"{world.now():.0f}:   predicted: {[one['text'] for one in said]}")
            if number == 0 and step.action in LOSSES and not episode.predictions:
                raise ViolationError("a healthy cluster makes no prediction")
            await getattr(world, step.action)(*names)
            await pause_and_check_status(world, step.pause * world.limits.gone_s)
            episode.step_ends.append(world.now())
            episode.standby_nodes.add((await world.read_standby()).get("node", ""))
        log.append(f"{world.now():.0f}: repair")
        await world.repair("")
        episode.after, missing = await settle(world)
        episode.lost, lost = missing - lost, missing
        log.append(f"{world.now():.0f}: {len(episode.lost)} rows lost, {len(world.erased)} on no disk")
        for check in CHECKS:
            for violation in check(world, episode):
                raise ViolationError(violation)
        episode = episode.after
