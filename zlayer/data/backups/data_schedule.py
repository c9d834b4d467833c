"""Scheduled backups of services' data. The leader runs `turn` in a loop."""

import asyncio
import contextlib
import logging
import time
from collections.abc import Mapping, Set

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import (
    QUICK_RETRY_S,
    backup_policies,
    cron_line,
    definition_of,
    expired_backups,
    find_data_problems,
    find_state_delay,
    is_proof_due,
    new_plan,
    next_attempt,
    unprotected_services,
)
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.backups.leftover_backups import LeftoverBackups, find_leftovers
from zlayer.data.backups.recovery_core import has_present_data
from zlayer.data.backups.state_uploads import KEY as STATE_KEY
from zlayer.data.state.backups import is_key_known
from zlayer.errors import ZlayerError
from zlayer.model.deployment import BackupPolicy, Deployment
from zlayer.model.storage.data import FILE_METHODS, DataPlan, StateDelay
from zlayer.model.storage.data_summary import DataSummary
from zlayer.store import Operation, Tables, WatchCache, service_key

log = logging.getLogger(__name__)

MAX_WAIT_S = 3600.0  # longest wait before the wall clock is read again
PARALLEL = 2  # deployments that are backed up at the same time
START_S = 10.0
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
        self.leftovers = LeftoverBackups(tables, cache, backups)
        self._changed = cache.changed(
            tables.deployments, tables.scale, tables.data_targets, tables.data_plans, tables.volumes
        )
        self._next_test: dict[ServiceKey, float] = {}  # monotonic; after a test that ended without a result
        self._next_expiry_at = 0.0  # of the backups that no schedule removes

    async def turn(self) -> None:
        """One turn of the leader's loop: wait until backups are due, then make them."""
        await self._cache.reached(1)
        policies, now = self._policies(), self._clock.now()
        plans = await self._update_plans(policies, now)
        due_at = {
            key: next_attempt(plans[key], target_changed_at=self._changed_at(key, now), now=now) for key in policies
        }
        for key in policies:
            if due_at[key] > now and not plans[key].failures and self._backups.find_due(*key):
                due_at[key] = now + START_S if self._backups.places.is_adding_volume(*key) else now
        due = {key for key, at in due_at.items() if at <= now and self._can_begin(key, now)}
        changed = [key for key in policies if self._is_untested(key, plans[key], policies[key])]
        untested = {key for key in changed if self._backups.places.is_settled(*key, must_be_ready=True)}
        untested -= {key for key in untested if time.monotonic() < self._next_test.get(key, 0.0)}
        untested -= {key for key in untested if self._backups.places.find_switch(*key)}
        if not due and not untested:
            await self._expire_unscheduled(policies.keys(), now)
            # A service that is due but still starts may be ready at any time
            waits = [MAX_WAIT_S, *(max(at - now, START_S) for at in due_at.values()), *(START_S for _ in changed)]
            await self._changed.wait(timeout_s=min(waits))
            return
        limit = asyncio.Semaphore(PARALLEL)
        async with asyncio.TaskGroup() as group:
            # Backups of one deployment run in turn, since they share a repository
            for deployment in {key[0] for key in due | untested}:
                services = {key: policies[key] for key in policies if key in due | untested and key[0] == deployment}
                group.create_task(self._run(services, due, limit), name=f"backups of {deployment}")

    def _changed_at(self, key: ServiceKey, now: float) -> float:
        """Return when a target or the service's data was last replaced, which may have ended the cause of a failure."""
        replaced = (stored.value.replaced_at for stored in self._backups.generations.list_volumes(*key))
        return max([self._backups.targets.changed_at, *(at for at in replaced if at <= now)])

    def _can_begin(self, key: ServiceKey, now: float) -> bool:
        """Return whether a due backup begins. Otherwise it waits, and does not count as failed."""
        places, (deployment, service) = self._backups.places, key
        is_busy = self._backups.find_switch(deployment, service) or places.is_starting(deployment, service, now)
        return places.is_settled(deployment, service) and not is_busy

    def _is_untested(self, key: ServiceKey, plan: DataPlan, policy: BackupPolicy) -> bool:
        """Return whether the service has a backup, and none was tested with the service as it is defined now."""
        if plan.put_off:  # each attempt may take the disk to its reserve
            return False
        return policy.proof.every != "never" and plan.good_at > 0 and plan.tested_definition != self._definition(key)

    def _definition(self, key: ServiceKey) -> str:
        spec = self._backups.places.find_service(*key)
        return definition_of(spec) if spec is not None else ""

    def summary(self) -> DataSummary:
        """Return the state of all scheduled backups. Raises StoreUnavailableError."""
        plans = self.plans()
        problems = find_data_problems(plans, self._clock.now())
        if all((problem.deployment, problem.service) != STATE_KEY for problem in problems):
            problems += find_state_delay(self._list_state_delays(), self._clock.now())
        has_default = self._backups.targets.default_policy is not None
        unprotected = [
            f"{record.value.spec.name}/{service}"
            for record in self._cache.snapshot(self._tables.deployments).values()
            if not (record.value.deleting or has_default)
            for service in unprotected_services(record.value.spec)
        ]
        tables = self._tables.deployments, self._tables.data_backups
        continuous = self._cache.snapshot(self._tables.data_continuous)  # a database also reports without a target
        has_target = bool(self._cache.snapshot(self._tables.data_targets))
        is_key_missing = has_target and not is_key_known(self._tables, self._cache)
        bad = self.find_behind() | {(problem.deployment, problem.service) for problem in problems}
        services = {key: plan for key, plan in plans.items() if key != STATE_KEY}
        good = {
            key: plan
            for key, plan in services.items()
            if plan.good_at > 0 and key not in bad and not is_key_missing and self._is_recoverable(key)
        }
        return DataSummary(
            good=len(good),
            proven=sum(
                plan.is_healthy and plan.tested_definition == self._definition(key) for key, plan in good.items()
            ),
            total=len(services) + len(unprotected),
            problems=problems,
            message=next((plan.problem for plan in services.values() if plan.problem), ""),
            unprotected=tuple(sorted(unprotected)),
            leftovers=self._cache.memoize("leftover backups", tables, self._name_leftovers),
            has_backups=has_target and bool(self._cache.snapshot(self._tables.data_backups) or continuous),
            is_key_missing=is_key_missing,
        )

    def _list_state_delays(self) -> Mapping[str, StateDelay]:
        targets, delays = (
            self._cache.snapshot(self._tables.data_targets),
            self._cache.snapshot(self._tables.state_delays),
        )
        return {key[0]: stored.value for key, stored in delays.items() if key in targets}

    def _is_recoverable(self, key: ServiceKey) -> bool:
        """Return whether each of the service's targets alone would bring its present data back."""
        holdings, changes = self._backups.holdings(*key), self._backups.find_changes(*key)
        uploading = {one.target for one in changes.targets if one.is_active and self._backups.is_running(*key)}
        for name in self._backups.targets_of(*key):
            target, there = self._cache.find(self._tables.data_targets, name).value, holdings.at_targets([name])
            if target is None or target.problem or target.is_unlisted or target.rivals or not has_present_data(there):
                return False
            own = there.only(one for one in there.moments if there.lineage.is_own(one.span) and not one.span.service)
            if name in uploading and not has_present_data(own):
                return False
        return True

    def find_behind(self) -> Set[ServiceKey]:
        """Return the services whose continuous backup lacks changes. Raises StoreUnavailableError."""
        records, now = self._cache.snapshot(self._tables.data_continuous), self._clock.now()
        return {key for key, record in records.items() if record.value.is_behind(now)}

    def _name_leftovers(self, _: object) -> tuple[str, ...]:
        return tuple(sorted("/".join(key) for key in find_leftovers(self._tables, self._cache)))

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
        record = self._cache.find(self._tables.deployments, asked.key).value
        known = unprotected_services(record.spec) if record is not None else ()
        return tuple(
            f"the data of service {name} is in no backup; add `backup: {{}}` to it, or `backup: {{schedule: never}}`"
            + f". In zlayer.yaml: `services: {{{name}: {{backup: {{}}}}}}`" * asked.services[name].like_docker
            for name in unprotected_services(asked)
            if not (asked.services[name].like_docker and name in known)  # a compose project gets each remark once
        )

    async def _run(
        self, services: Mapping[ServiceKey, BackupPolicy], due: Set[ServiceKey], limit: asyncio.Semaphore
    ) -> None:
        """Back up the services of one deployment that are due. Then remove expired backups, and test the newest."""
        async with limit:
            made = {key: await self._backups.make_due(*key) for key in services if key in due}
            for key, backups in made.items():
                for backup in backups:
                    await self._remove_expired(key, backup.target, services[key])
            for key, policy in services.items():
                plan, now = self.plans().get(key), self._clock.now()
                if plan is None or not (made.get(key) or key not in due):
                    continue
                if is_proof_due(plan, policy, now, self._definition(key)):
                    self._next_test[key] = time.monotonic() + QUICK_RETRY_S
                    with contextlib.suppress(ZlayerError):  # the service was removed, or the target does not answer
                        await self._prove(key, policy)
                    if self.plans().get(key, plan).tested_at > plan.tested_at:
                        del self._next_test[key]

    async def _prove(self, key: ServiceKey, policy: BackupPolicy) -> None:
        """Test the newest backup. If it fails because it is older than the service's definition, or a dump that cannot
        be restored, make a new one at once, and test that."""
        deployment, service = key
        for _ in range(3):  # the earlier backup, a new dump, the files
            backup = await self._restores.prove(deployment, service, "", policy.proof.query)
            if backup.proof is None or not backup.proof.problem or backup.proof.is_put_off:
                return
            is_outdated = backup.definition != backup.proof.definition
            is_bad_dump = backup.method not in FILE_METHODS and self._backups.find_failed_dump(backup) is not None
            if not (is_outdated or (is_bad_dump and policy.method == "auto")):
                return
            for target in self._backups.targets_of(deployment, service):
                await self._backups.make(deployment, service, target)

    async def _expire_unscheduled(self, scheduled: Set[ServiceKey], now: float) -> None:
        """Thin out the backups before updates of services without a schedule. Those that a user has made stay."""
        if now < self._next_expiry_at <= now + MAX_WAIT_S:
            return
        self._next_expiry_at = now + MAX_WAIT_S
        backups = self._cache.snapshot(self._tables.data_backups).items()
        places = {(key[:2], record.value.target) for key, record in backups if record.value.kept_until}
        for key, target in sorted(places):
            if key not in scheduled and self._backups.places.find_service(*key) is not None:
                await self._remove_expired(key, target, BackupPolicy(), only_of_updates=True)

    async def _remove_expired(
        self, key: ServiceKey, target: str, policy: BackupPolicy, *, only_of_updates: bool = False
    ) -> None:
        backups = [
            record.value
            for stored, record in self._cache.snapshot(self._tables.data_backups).items()
            if stored[:2] == key and record.value.target == target
        ]
        present = [backup for backup in backups if not backup.is_expired]
        expired = [backup for backup in backups if backup.is_expired]
        now, lineage = self._clock.now(), self._backups.targets.lineage
        expired += lineage.select_removable(expired_backups(present, policy.keep, now), present, now)
        if only_of_updates:
            expired = [backup for backup in expired if backup.kept_until]
        if expired:
            try:
                await self._backups.remove(expired, waits=False)  # all later backups would wait, too
            except ZlayerError as exc:  # tried again after the next backup
                log.warning("expired backups not removed", extra={"service": "/".join(key), "why": str(exc)})

    def _policies(self) -> dict[ServiceKey, BackupPolicy]:
        """Return the services with a schedule, except those that are stopped and have no data."""
        default = self._backups.targets.default_policy
        return {
            key: policy
            for record in self._cache.snapshot(self._tables.deployments).values()
            if not record.value.deleting
            for name, policy in backup_policies(record.value.spec, default).items()
            if policy.schedule != "never"
            and not self._backups.places.is_unused(*(key := service_key(record.value.spec.name, name)))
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
