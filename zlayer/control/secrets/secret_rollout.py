"""Rolls out a new version of a secret to every service that uses the secret, as an update would.

The secret's record says which versions have been rolled out, so that an interrupted rollout continues. Each version is
rolled out once: a service that was rolled back keeps the old value.
"""

import logging

import msgspec

from zlayer.config import RolloutLimits
from zlayer.control.admission.admission import Admission
from zlayer.control.secrets.secrets_core import uses_older_version
from zlayer.errors import ConflictError
from zlayer.model.security.secrets import SecretRecord
from zlayer.model.storage.roles import treatment_of
from zlayer.store import Record, Tables, WatchCache

log = logging.getLogger(__name__)


class SecretController:
    """Replaces the replicas that use an old version of a secret, in a loop."""

    def __init__(self, tables: Tables, cache: WatchCache, admission: Admission, limits: RolloutLimits) -> None:
        self._tables = tables
        self._cache = cache
        self._admission = admission
        self._limits = limits
        self._changed = cache.changed(tables.secrets)

    async def turn(self) -> None:
        """Roll out new versions, then wait for a change."""
        if not self._cache.is_stale:
            for record in self._cache.snapshot(self._tables.secrets).values():
                if record.value.rolled < record.value.version:
                    await self._roll_out(record)
        await self._changed.wait(self._limits.resync_s)

    async def _roll_out(self, record: Record[SecretRecord]) -> None:
        secret, is_done = record.value, True
        for deployment in self._cache.snapshot(self._tables.deployments).values():
            spec = deployment.value.spec
            # A restore test or a seed has a copy of the data, which knows only the earlier password
            if not treatment_of(spec).is_lasting or not uses_older_version(spec, secret.name, secret.version):
                continue
            try:
                if await self._admission.renew_secret(spec.key, secret.name, secret.version):
                    log.info("secret rolled out", extra={"secret": secret.name, "deployment": spec.name})
            except ConflictError as exc:  # a conflict in one deployment must not stop other deployments
                log.warning(
                    "secret not rolled out", extra={"secret": secret.name, "deployment": spec.name, "why": str(exc)}
                )
                is_done = False
        if not is_done:
            return
        done = msgspec.structs.replace(secret, rolled=secret.version)
        secrets = self._tables.secrets
        await self._cache.write(self._tables, (secrets.compare(record),), (secrets.op_put(record.key, done),))
