"""Scheduled backups of services' data. The leader runs `turn` in a loop."""

import asyncio
import contextlib
import logging
from collections.abc import Mapping

import msgspec

from zlayer.backup.data_backups import DataBackups
from zlayer.backup.data_core import (
    backup_policies,
    cron_line,
    expired_backups,
    find_data_problems,
    is_proof_due,
    new_plan,
    next_attempt,
    unprotected_services,
)
from zlayer.backup.data_restores import DataRestores
from zlayer.backup.state_uploads import KEY as STATE_KEY
from zlayer.clock import Clock
from zlayer.errors import ZlayerError
from zlayer.model.data import FILE_METHODS, DataBackup, DataPlan
from zlayer.model.data_summary import DataSummary
from zlayer.model.deployment import BackupPolicy, Deployment
from zlayer.store import Operation, Tables, WatchCache, service_key

log = logging.getLogger(__name__)

MAX_WAIT_S = 3600.0  # longest wait before the wall clock is read again
PARALLEL = 2  # deployments that are backed up at the same time
START_S = 10.0
STOPPED_S = 3600.0  # the plan of a service that was stopped for longer is deleted, so that it is not reported as late
BATCH = 100  # writes in one transaction
ServiceKey = tuple[str, ...]


class DataSchedule:
    """Starts backups when they are due, removes expired ones, and reports problems."""

    def __init__(
        self, tables: Tables, cache: WatchCache, backups: DataBackups, restores: DataRestores, clock: Clock
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._restores = restores
        self._clock = clock
        self._changed = cache.changed(tables.deployments, tables.scale, tables.data_targets)

    async def turn(self) -> None:
        """One turn of the leader's loop: wait until backups are due, then make them."""
        await self._cache.reached(1)
        policies, now = self._policies(), self._clock.now()
        plans = await self._update_plans(policies, now)
        changed_at = self._backups.targets.changed_at
        due_at = {key: next_attempt(plans[key], target_changed_at=changed_at, now=now) for key in policies}
        due = [key for key, at in due_at.items() if at <= now and self._backups.is_running(*key)]
        if not due:
            # A service that is due but does not run may start at any time
            await self._changed.wait(timeout_s=min([MAX_WAIT_S, *(max(at - now, START_S) for at in due_at.values())]))
            return
        limit = asyncio.Semaphore(PARALLEL)
        async with asyncio.TaskGroup() as group:
            for deployment in {
                key[0] for key in due
            }:  # backups of one deployment run in turn, since they share a repository
                services = {key: policies[key] for key in due if key[0] == deployment}
                group.create_task(self._run(services, limit), name=f"backups of {deployment}")

    def summary(self) -> DataSummary:
        """Return the state of all scheduled backups. Raises StoreUnavailableError."""
        plans = self.plans()
        problems = find_data_problems(plans, self._clock.now())
        has_default = self._backups.targets.default_policy is not None
        unprotected = [
            f"{record.value.spec.name}/{service}"
            for record in self._cache.snapshot(self._tables.deployments).values()
            if not (record.value.deleting or has_default)
            for service in unprotected_services(record.value.spec)
        ]
        bad = {(problem.deployment, problem.service) for problem in problems}
        services = {key: plan for key, plan in plans.items() if key != STATE_KEY}
        good = sum(plan.good_at > 0 and key not in bad for key, plan in services.items())
        return DataSummary(
            good=good,
            total=len(services) + len(unprotected),
            problems=problems,
            message=next((plan.problem for plan in services.values() if plan.problem), ""),
            unprotected=tuple(sorted(unprotected)),
        )

    def plans(self) -> Mapping[ServiceKey, DataPlan]:
        """Return the plans by deployment and service. Raises StoreUnavailableError."""
        return {key: record.value for key, record in self._cache.snapshot(self._tables.data_plans).items()}

    def query(self, deployment: str, service: str) -> str:
        """Return the query of the deployment file that must return true in a restored database."""
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        spec = record.value.spec.services.get(service) if record is not None else None
        return spec.backup.proof.query if spec is not None and spec.backup is not None else ""

    def warnings(self, asked: Deployment) -> tuple[str, ...]:
        """Return the warnings of a deploy: services whose data is in no backup."""
        if self._backups.targets.default_policy is not None:
            return ()
        return tuple(
            f"the data of service {name} is in no backup; add `backup: {{}}` to it, or `backup: {{schedule: never}}`"
            for name in unprotected_services(asked)
        )

    async def _run(self, services: Mapping[ServiceKey, BackupPolicy], limit: asyncio.Semaphore) -> None:
        """Back up these services of one deployment. Then remove expired backups, and test the new ones."""
        async with limit:
            made = {key: await self._backups.make_due(*key) for key in services}
            for key, backups in made.items():
                for backup in backups:
                    await self._remove_expired(key, backup.target, services[key])
            for key, backups in made.items():
                with contextlib.suppress(ZlayerError):  # the service was removed meanwhile, or the plan has the error
                    for backup in backups[-1:]:
                        await self._prove(backup, services[key])

    async def _prove(self, backup: DataBackup, policy: BackupPolicy) -> None:
        """Test a new backup if that is due. If it is a dump that cannot be restored, back up the files at once."""
        name = (backup.deployment, backup.service)
        plan = self.plans().get(service_key(*name))
        if plan is None or not is_proof_due(plan, policy, self._clock.now(), backup.definition):
            return
        await self._restores.prove(*name, backup.id, policy.proof.query)
        if policy.method == "auto" and backup.method not in FILE_METHODS and self._backups.find_failed_dump(backup):
            copies = [await self._backups.make(*name, target) for target in policy.to or ("",)]
            await self._restores.prove(*name, copies[-1].id)

    async def _remove_expired(self, key: ServiceKey, target: str, policy: BackupPolicy) -> None:
        backups = [
            record.value
            for stored, record in self._cache.snapshot(self._tables.data_backups).items()
            if stored[:2] == key and record.value.target == target
        ]
        present = [backup for backup in backups if not backup.is_expired]
        expired = [backup for backup in backups if backup.is_expired]
        expired += expired_backups(present, policy.keep, self._clock.now())
        if expired:
            try:
                await self._backups.remove(expired)
            except ZlayerError as exc:  # tried again after the next backup
                log.warning("expired backups not removed", extra={"service": "/".join(key), "why": str(exc)})

    def _policies(self) -> dict[ServiceKey, BackupPolicy]:
        """Return the services with a schedule, except those that were stopped: their data does not change."""
        default = self._backups.targets.default_policy
        scale, since = self._cache.snapshot(self._tables.scale), self._clock.now() - STOPPED_S
        return {
            key: policy
            for record in self._cache.snapshot(self._tables.deployments).values()
            if not record.value.deleting
            for name, policy in backup_policies(record.value.spec, default).items()
            if policy.schedule != "never"
            and (
                (key := service_key(record.value.spec.name, name)) not in scale
                or scale[key].value.wanted > 0
                or scale[key].value.at > since
            )
        }

    async def _update_plans(
        self, policies: Mapping[ServiceKey, BackupPolicy], now: float
    ) -> Mapping[ServiceKey, DataPlan]:
        """Create and delete plans as the policies require, and return all."""
        plans, records = dict(self.plans()), self._tables.data_plans
        writes: list[Operation] = []
        for key in plans.keys() - policies.keys() - {STATE_KEY}:
            writes.append(records.op_delete(key))
            del plans[key]
        for key, policy in policies.items():
            line = cron_line(policy, *key)
            if key in plans and plans[key].line == line:
                continue
            fresh = new_plan(line, now)
            if key in plans:
                fresh = msgspec.structs.replace(plans[key], line=line, since=now, interval_s=fresh.interval_s)
            plans[key] = fresh
            writes.append(records.op_put(key, fresh))
        for at in range(0, len(writes), BATCH):
            await self._cache.write(self._tables, (), writes[at : at + BATCH])
        return plans
