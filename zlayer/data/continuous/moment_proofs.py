"""Restores the newest moment of each continuous backup as a test. The leader runs `turn` in a loop."""

import contextlib
import logging
import time

import msgspec

from zlayer.data.backups.copies_core import started_deployment
from zlayer.data.backups.data_core import CLAIMED, RETRY_S
from zlayer.data.backups.proof_core import describe_failure
from zlayer.data.backups.recovery_core import choose_recovery
from zlayer.data.continuous.moment_copies import MomentCopies, Source
from zlayer.data.continuous.replays_core import find_due_proofs
from zlayer.data.node_calls import check_orders
from zlayer.errors import BackupTargetError, ZlayerError
from zlayer.link.work import CheckDatabases, ContainerRef
from zlayer.model.deployment import Service
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import DataBackup, Proof
from zlayer.model.storage.host_folders import data_volume_names
from zlayer.model.storage.moments_core import Covering, format_utc, refuse_moment

log = logging.getLogger(__name__)

CHECK_S = 60.0


class MomentProofs:
    """One test at a time."""

    def __init__(self, copies: MomentCopies) -> None:
        self._copies = copies
        self._parts = parts = copies.restores.parts
        self._changed = parts.cache.changed(parts.tables.data_continuous)
        self._next_test: dict[tuple[str, ...], float] = {}  # monotonic; by service, target and history

    async def turn(self) -> None:
        """One turn of the leader's loop: run the tests that are due, then wait."""
        parts, places = self._parts, self._copies.backups.places
        await parts.cache.reached(1)
        self._next_test = {key: at for key, at in self._next_test.items() if at > time.monotonic()}
        records = dict(parts.cache.snapshot(parts.tables.data_continuous))
        for key, stored in records.items():
            spec = places.find_service(*key)
            if spec is None or spec.backup is None or spec.backup.proof.every == "never":
                continue
            for known in find_due_proofs(stored.value, parts.clock.now()):
                attempt = (*key, known.target, known.spans[-1].history)
                if attempt in self._next_test or places.find_switch(*key):
                    continue
                if places.is_settled(*key, must_be_ready=True):
                    self._next_test[attempt] = time.monotonic() + RETRY_S  # if it ends without a result
                    with contextlib.suppress(ZlayerError):  # the service was removed, or the target does not answer
                        await self.prove(key[0], key[1], known.target)
        await self._changed.wait(timeout_s=CHECK_S if records else None)

    async def prove(self, deployment: str, service: str, target: str = "") -> DataBackup:
        """Restore the newest moment as a test, start the service on it, and remove the copy. Return the moment with the
        result. `target`: empty: the one that reaches furthest. Raises as `DataRestores.prove`."""
        parts, continuous = self._parts, self._copies.continuous
        spec = self._copies.restores.find_service(deployment, service)
        await check_orders(parts.nodes, [parts.loads.find_service_node(deployment, service)])
        async with self._copies.restores.testing(deployment, service), continuous.held(deployment, service):
            targets = tuple(one for one in continuous.find(deployment, service).targets if target in ("", one.target))
            holdings = self._copies.backups.holdings(deployment, service).at_targets([one.target for one in targets])
            if not isinstance(covering := choose_recovery(holdings.without_backups()), Covering):
                raise refuse_moment(f"{deployment}/{service}", ContinuousRecord(targets=targets), None)
            now, until = parts.clock.now(), covering.span.until
            try:
                proof = await self._test(await self._copies.open(deployment, service, covering), spec, now)
            except BackupTargetError:  # reveals nothing about the backup
                raise
            except ZlayerError as exc:
                log.error("moment not proven", extra={"service": f"{deployment}/{service}", "why": str(exc)})
                proof = describe_failure(exc, now)
        await continuous.note_proof(deployment, service, covering, proof)
        moment = DataBackup(
            id=format_utc(until), deployment=deployment, service=service, method="postgres", made_at=until
        )
        return msgspec.structs.replace(moment, target=covering.target, proof=proof)

    async def _test(self, source: Source, spec: Service, now: float) -> Proof:
        copies, deployment = self._copies, source.backup.deployment
        others = data_volume_names(spec) - {part.name for part in (*source.backup.parts, *source.backup.files)}
        async with copies.temporary(source, spec, None) as copy:
            await copies.fill(source, copy)
            started = started_deployment(copy.name, spec, proven_by=CLAIMED, source=deployment)
            verdict = await copies.restores.start.run(started, spec, is_dump=True, lacks_files=bool(others))
            found = "replayed"
            if verdict.is_healthy:
                replica, _ = copies.backups.find_replica(copy.name, spec.name)
                query = spec.backup.proof.query if spec.backup is not None else ""
                call = CheckDatabases(place=ContainerRef.of(replica), query=query)
                found = await self._parts.nodes.ask(replica.node, call)
        return Proof(at=now, found=f"{found}; {verdict.text}", is_healthy=verdict.is_healthy)
