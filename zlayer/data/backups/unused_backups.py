"""Warns of the backups that recoveries have left unused, until an operator restores them or gives them up."""

from collections.abc import Iterator

from zlayer.control.problems.kinds_core import Problem
from zlayer.data.backups.recovery_plan_core import describe_offer
from zlayer.data.backups.restore_choice_core import advise_replacing, describe_replaced
from zlayer.data.backups.restore_facts import FactReader
from zlayer.data.backups.unused_core import UnusedBackup
from zlayer.data.volumes.lost_data import MissingData
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted
from zlayer.model.storage.volumes import volume_name
from zlayer.store import Tables, WatchCache


class UnusedBackups:
    """Asks no target and no node. Methods may raise StoreError."""

    def __init__(self, tables: Tables, cache: WatchCache, facts: FactReader, missing: MissingData) -> None:
        self._tables = tables
        self._cache = cache
        self._facts = facts
        self._missing = missing

    def find_problems(self) -> Iterator[Problem]:
        """Yield a problem for each volume and bind mount with an unused backup, unless it waits for a restore."""
        for deployment in sorted({key[0] for key in self._cache.snapshot(self._tables.unused_backups)}):
            deployed = self._cache.find(self._tables.deployments, deployment).value
            if deployed is None or deployed.deleting:
                continue
            facts = self._facts.read(deployed.spec.name)
            oldest = {unused.key: unused for unused in reversed(facts.unused_backups)}
            for key in sorted(oldest.keys() - facts.missing):
                yield _describe_problem(deployed.spec.name, oldest[key])

    async def give_up(self, deployment: str, service: str) -> tuple[str, ...]:
        """End the problems of a service's volumes and bind mounts. Return a warning for each backup."""
        deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
        if deployed is None or (spec := deployed.spec.services.get(service)) is None:
            return ()
        facts = self._facts.read(deployed.spec.name)
        own = [unused for unused in facts.unused_backups if select_mounted(spec, [unused.key])]
        await self._missing.settle_unused(deployment, {unused.key for unused in own}, None)
        warnings = (
            f"{describe_mount(key)} stays without the data of {describe_offer(facts.deployment, offer)}"
            for key, _, offer in own
        )
        return tuple(dict.fromkeys(warnings))


def _describe_problem(deployment: str, unused: UnusedBackup) -> Problem:
    key, _, offer = unused
    give_up = f"zlayer start {deployment}/{offer.spec.name} --yes"
    if offer.spec.rtype != "service":
        give_up += " --no-wait"
    return Problem(
        kind="unused-backup",
        subject=volume_name(key),
        summary=f"{describe_mount(key)} has not got the data of {describe_offer(deployment, offer)}",
        cause=f"it had other files at a recovery. {describe_replaced(key)}",
        command=f"{advise_replacing(deployment, key, offer)}; to give that data up: {give_up}",
        deployment=deployment,
    )
