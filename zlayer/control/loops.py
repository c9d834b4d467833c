"""Runs the loops of the controllers. Each is supervised: a loop that fails is retried and stops no other."""

import asyncio

from zlayer.base.aio import supervise
from zlayer.base.clock import Clock, WallClock
from zlayer.config import Config
from zlayer.control.admission.admission import Admission
from zlayer.control.jobs.cron import CronController
from zlayer.control.jobs.jobs import JobController
from zlayer.control.nodes.outages import OutageController
from zlayer.control.replicas.restart import RestartController
from zlayer.control.rollout.rollout import RolloutController
from zlayer.control.scaling.autoscale import Autoscaler
from zlayer.control.scaling.per_node import PerNodeController
from zlayer.control.scaling.room import RoomController
from zlayer.control.scaling.sleep import SleepController
from zlayer.control.secrets.secret_rollout import SecretController
from zlayer.control.status.decisions import Decisions
from zlayer.store import Store, Tables, WatchCache


async def run_controllers(
    store: Store,
    tables: Tables,
    cache: WatchCache,
    admission: Admission,
    clock: Clock,
    config: Config,
    wall: Clock | None = None,
) -> None:
    """Run all loops of this package until cancelled. `cache.run()` must run at the same time.

    `wall`: the clock of schedules; None: the wall clock.
    """
    rollout = RolloutController(store, tables, cache, admission, clock, config)
    jobs = JobController(tables, cache, clock, config)
    cron = CronController(tables, cache, clock, wall or WallClock(), config)
    restarter = RestartController(store, tables, cache, clock, config)
    autoscaler = Autoscaler(tables, cache, clock, config)
    room = RoomController(tables, cache, clock, config)
    per_node = PerNodeController(tables, cache, clock)
    decisions = Decisions(store, tables, clock, config.rollout, config.store)
    secrets = SecretController(tables, cache, admission, config.rollout)
    sleeper = SleepController(tables, cache, clock, config)
    nodes = OutageController(tables, cache, clock, config)
    turns = (
        ("nodes", nodes.turn),
        ("rollout", rollout.turn),
        ("jobs", jobs.turn),
        ("cron", cron.turn),
        ("restart", restarter.turn),
        ("autoscale", autoscaler.turn),
        ("room", room.turn),
        ("per-node", per_node.turn),
        ("secrets", secrets.turn),
        ("sleep", sleeper.turn),
        ("decisions", decisions.turn),
    )
    async with asyncio.TaskGroup() as group:
        for name, turn in turns:
            group.create_task(supervise(name, turn, clock, config.loop), name=name)
