"""Accepts what users ask for: deploy, scale, stop, delete. Each request is one transaction that is guarded by the
records that it was decided on.

revisions.py and operator_actions.py decide, changes.py writes.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from types import MappingProxyType

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.admission import kept_services, operator_actions, revisions, upgraded_services, variable_revisions
from zlayer.control.admission.admission_core import (
    auth_service_warnings,
    client_address_warnings,
    extra_host_warnings,
    host_network_warnings,
    trusted_proxy_warnings,
)
from zlayer.control.admission.caller_limits_core import (
    UNLIMITED,
    CallerLimits,
    own_port_warnings,
    shared_host_warnings,
)
from zlayer.control.admission.generated_secrets import Generate
from zlayer.control.admission.http_port_core import share_http_port
from zlayer.control.admission.losses_core import find_spec_losses
from zlayer.control.admission.missing_data import missing_data_warnings
from zlayer.control.admission.outside_names_core import repository_of
from zlayer.control.admission.own_files import unmounted_database_warnings
from zlayer.control.admission.preview import preview_deploy
from zlayer.control.admission.previews_core import as_preview, policy_of
from zlayer.control.admission.project_volumes_core import keep_host_folders, only_sources, place_project_paths
from zlayer.control.admission.revisions import AdmissionResult, Restart
from zlayer.control.admission.revived_core import advise_undo
from zlayer.control.admission.senders import (
    Submission,
    find_left_sources,
    find_revision,
    list_left_images,
    read_context,
)
from zlayer.control.changes import ANY_REVISION, ChangeWriter
from zlayer.control.rollout.deployment_core import was_just_rolled_back
from zlayer.control.rollout.images_core import ReferencedImages, referenced_images
from zlayer.control.secrets.secrets import StagedSecret
from zlayer.control.secrets.variable_state_core import VariableState
from zlayer.control.secrets.variable_warnings_core import list_warnings
from zlayer.control.secrets.variables_core import with_variables
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.edge.cache import PurgeRequest
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.ids import NodeId
from zlayer.model.origins import OriginsView
from zlayer.model.plan import Loss, PlanView
from zlayer.model.previews import PreviewPolicy
from zlayer.model.records import DeploymentRecord, PauseRecord, RevisionRecord, ScaleRecord
from zlayer.model.security.secrets import SecretRecord
from zlayer.model.security.variables import VariablesRevision
from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.workload import fingerprint
from zlayer.store import CLUSTER, Compare, Operation, Record, Store, Tables, WatchCache, find_written

__all__ = ["ANY_REVISION", "Admission", "AdmissionResult"]

log = logging.getLogger(__name__)


class Admission:
    """Writes the desired state. Every call may raise StoreUnavailableError, and ConflictError after too many conflicts
    with other writers."""

    def __init__(self, store: Store, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        """`store` must be the store of `tables`."""
        self._changes = ChangeWriter(tables, cache, clock, config)
        self._change = self._changes.change

    async def admit(
        self,
        asked: Deployment,
        *,
        if_revision: int | None = None,
        by: str = "",
        note: str = "",
        traceparent: str = "",
        limits: CallerLimits = UNLIMITED,
        generate: Generate | None = None,
        submission: Submission | None = None,
    ) -> AdmissionResult:
        """Make `asked` the desired state of its deployment.

        `if_revision`: only while the deployment is at this revision (0: it does not exist yet). `by`: the caller, and
        `note`: the caller's note, both for the history. `traceparent`: the caller's trace, which the deploy becomes a
        part of (W3C Trace Context). `limits`: those of the caller. `generate`: makes the values of new `$R:` secrets.

        Raises PreconditionFailedError, ConflictError (an endpoint is claimed by another deployment, the deployment is
        being deleted, or its name differs from an existing one in case only), AddressesExhaustedError,
        SecretRefusedError, TooLargeError (more records than one transaction takes), ForbiddenError.
        """
        admitted = await self._change(
            f"deployment {asked.name}",
            lambda stored: revisions.accept_proposal(
                stored,
                revisions.propose_revision(stored, asked, if_revision, limits, generate, submission),
                by,
                traceparent,
                note,
            ),
        )
        if admitted.is_changed:
            log.info("deployment admitted", extra={"deployment": asked.name, "revision": admitted.record.revision})
        return admitted

    async def preview(
        self, asked: Deployment, *, if_revision: int | None = None, submission: Submission | None = None
    ) -> PlanView:
        """Return what `admit` would do now, without doing it. Raises what `admit` raises."""
        stored = self._changes.read()
        frozen = msgspec.structs.replace(stored, cache=stored.cache.freeze())
        return await asyncio.to_thread(
            preview_deploy, frozen, asked, if_revision, submission
        )  # runs in a thread, because it may take long

    def find_record(self, deployment: str) -> DeploymentRecord | None:
        """Return the record of the deployment with this key; None: there is none."""
        stored = self._changes.read()
        return stored.find(stored.tables.deployments, deployment).value

    def describe_origins(self, target: Deployment) -> tuple[OriginsView, Deployment | None]:
        """Return what the records tell a sender of this deployment, and its deployed spec."""
        stored, record = self._changes.read(), self.find_record(target.key)
        current = find_revision(stored, target.key, record.revision).value if record is not None else None
        secrets = (secret.value for secret in stored.cache.snapshot(stored.tables.secrets).values())
        usable = [secret for secret in secrets if secret.lets_use(target.key, target.grantee)]
        view = OriginsView(
            now=stored.now,
            edition=(stored.find(stored.tables.edition, CLUSTER).value or FIRST_EDITION).edition,
            note=(current.sender or current).note if current is not None else "",
            origins=current.origins if current is not None else None,
            consents=current.consents if current is not None else (),
            secrets=tuple(secret.name for secret in usable),
            rotated=tuple(secret.name for secret in usable if secret.is_rotated),
            variables=variable_revisions.list_stored_for(stored, target),
        )
        left, origins = find_left_sources(stored, target.key)
        if left is not None and (left.base.lower(), left.environment) == (target.base.lower(), target.environment):
            return msgspec.structs.replace(view, origins=origins, is_deleted=True), left
        return view, record.spec if record is not None else None

    def find_last_spec(self, deployment: str) -> Deployment | None:
        """Return the spec of the deployment with this key. Of a deleted one, little more than its images and mounts."""
        stored = self._changes.read()
        record = self.find_record(deployment) or stored.find(stored.tables.deleted, deployment).value
        return None if record is None else record.spec

    def find_left_spec(self, deployment: str) -> Deployment | None:
        """Return the variables, files and mounts that the deleted deployment with this key keeps."""
        return find_left_sources(self._changes.read(), deployment)[0]

    def with_project_volumes(self, asked: Deployment) -> Deployment:
        """Return the spec with the volumes of its `source` mounts. A new environment takes production's names, by
        which previews get their data. Raises ConflictError."""
        stored, before = self._changes.read(), self.find_record(asked.key)
        revisions = stored.cache.snapshot(stored.tables.revisions)
        history = [record.value for key, record in revisions.items() if key[0] == asked.key] if before else []
        earlier = [revision.spec for revision in sorted(history, key=lambda revision: -revision.revision)]
        names = {key[1] for key in stored.cache.snapshot(stored.tables.volumes) if key[0] == asked.key}
        if before is not None:
            return place_project_paths(asked, [before.spec, *earlier], names)
        if (deleted := stored.find(stored.tables.deleted, asked.key).value) is not None:
            asked = keep_host_folders(asked, deleted.spec)
        production = self.find_record(asked.base.lower()) if asked.base else None
        return place_project_paths(asked, [only_sources(production.spec)] if production else [], names)

    def share_http_port(self, asked: Deployment) -> tuple[Deployment, tuple[str, ...]]:
        """Return the spec of a Compose project as it can run beside the deployed sites, and warnings."""
        stored = self._changes.read()
        records = stored.cache.snapshot(stored.tables.deployments).items()
        others = [record.value.spec for key, record in records if key[0] != asked.key]
        return share_http_port(asked, others, stored.config)

    def find_losses(self, asked: Deployment) -> tuple[Loss, ...]:
        """Return what the records show that `asked` would lose or expose."""
        stored, before = self._changes.read(), self.find_record(asked.key)
        volumes = stored.cache.snapshot(stored.tables.volumes).items()
        names = {key[1] for key, record in volumes if key[0] == asked.key and record.value.node is not None}
        written = {name: find_written(stored.tables, stored.cache, (asked.key, name)) for name in names}
        engines = {name: record.engine for name, record in written.items() if record is not None}
        return find_spec_losses(before.spec if before is not None else None, asked, names, engines)

    def locate_volumes(self, deployment: str) -> dict[VolumeKey, NodeId]:
        """Return the node of each volume of the deployment with this key, also of those that no service uses."""
        stored = self._changes.read()
        volumes = stored.cache.snapshot(stored.tables.volumes).items()
        return {key: node for key, record in volumes if key[0] == deployment and (node := record.value.node)}

    def find_undo_risks(self, earlier: Deployment) -> tuple[Loss, ...]:
        """Return the services whose image in `earlier` may be unable to read their present data."""
        stored = self._changes.read()
        return tuple(kept_services.find_undo_risks(stored, stored.deployment(earlier.key).value, earlier))

    def check_limits(self, asked: Deployment, limits: CallerLimits) -> None:
        """Raise ForbiddenError if `asked` names something outside the caller's deployments that it may not add."""
        revisions.check_limits(self._changes.read(), asked, limits)

    def preview_policy(self, base: str) -> PreviewPolicy:
        """Return what the deployed revision of `base` decides for its previews. Raises ConflictError."""
        stored = self._changes.read()
        return policy_of(base, stored.find(stored.tables.deployments, base.lower()).value)

    def as_preview(self, asked: Deployment) -> Deployment:
        """Return a preview's spec with the limits that production sets. Raises ConflictError."""
        policy, stored = self.preview_policy(asked.base), self._changes.read()
        deployed = stored.find(stored.tables.deployments, asked.key).value
        return as_preview(asked, stored.deployment(asked.base).value.spec, policy, deployed)

    def check_service_limits(self, deployment: str, service: Service, limits: CallerLimits) -> None:
        """Like `check_limits`, for what `switch_service` would deploy. Raises NotFoundError, too."""
        spec = self._changes.read().deployment(deployment).value.spec
        self.check_limits(upgraded_services.with_service(spec, service), limits)

    def repositories_of(self, deployments: Collection[str]) -> Collection[str]:
        """Return the repositories of the images that these deployments use. Their names are in lower case."""
        stored = self._changes.read()
        records = stored.cache.snapshot(stored.tables.deployments)
        specs = (records[key,].value.spec for key in deployments if (key,) in records)
        return {repository_of(service.image.name) for spec in specs for service in spec.services.values()}

    def access_warnings(self, asked: Deployment, *, is_limited: bool = False) -> tuple[str, ...]:
        """Return warnings about endpoints that may admit other clients than meant, and about services of other
        deployments that cannot be reached. `is_limited`: the caller must not learn who shares a host. Raises
        StoreUnavailableError."""
        stored = self._changes.read()
        settings = stored.find(stored.tables.settings, CLUSTER).value or stored.config
        specs = (record.value.spec for record in stored.cache.snapshot(stored.tables.deployments).values())
        others = {spec.key: spec for spec in specs}
        return (
            *trusted_proxy_warnings(asked, settings.trusted_proxies),
            *auth_service_warnings(asked, others),
            *(() if is_limited else shared_host_warnings(asked, others, stored.config)),
            *missing_data_warnings(stored.cache, stored.tables, asked),
            *own_port_warnings(asked, stored.config),
            *extra_host_warnings(asked, others),
            *unmounted_database_warnings(stored, asked),
            *host_network_warnings(asked, others),
            *client_address_warnings(asked, len(stored.cache.snapshot(stored.tables.nodes))),
        )

    def images(self) -> ReferencedImages:
        """Return the images that a start, a roll-back or an undo may need. Raises StoreUnavailableError."""
        stored = self._changes.read()
        deployments = stored.cache.snapshot(stored.tables.deployments).values()
        revisions = stored.cache.snapshot(stored.tables.revisions).values()
        images = referenced_images((record.value for record in deployments), (record.value for record in revisions))
        return msgspec.structs.replace(images, kept=images.kept.union(list_left_images(stored)))

    async def restart(
        self,
        deployment: str,
        service: str,
        *,
        digest: str = "",
        if_revision: int | None = None,
        by: str = "",
        traceparent: str = "",
    ) -> DeploymentRecord:
        """Replace all replicas of a service as an update would, by a new revision. `digest`: that of the image as it is
        now.

        Raises NotFoundError, InvalidError (a job has runs, not replicas), ConflictError (the deployment is being
        deleted).
        """
        restart = Restart(service=service, digests={service: digest})
        return await self.restart_services(deployment, restart, if_revision=if_revision, by=by, traceparent=traceparent)

    async def restart_all(
        self,
        deployment: str,
        *,
        digests: Mapping[str, str] = MappingProxyType({}),
        if_revision: int | None = None,
        by: str = "",
        traceparent: str = "",
    ) -> DeploymentRecord:
        """Replace all replicas of all services of a deployment, by one new revision. `digests`: by service."""
        restart = Restart(digests=digests)
        return await self.restart_services(deployment, restart, if_revision=if_revision, by=by, traceparent=traceparent)

    async def restart_services(
        self, deployment: str, restart: Restart, *, if_revision: int | None = None, by: str = "", traceparent: str = ""
    ) -> DeploymentRecord:
        """Like `restart` and `restart_all`, with jobs to run and backups to record."""
        return await self._change(
            f"deployment {deployment}",
            lambda stored: revisions.restart_services(stored, deployment, restart, if_revision, by, traceparent),
        )

    async def undo(
        self,
        deployment: str,
        *,
        to: int = 0,
        if_revision: int | None = None,
        by: str = "",
        traceparent: str = "",
        limits: CallerLimits = UNLIMITED,
    ) -> AdmissionResult:
        """Create a revision with the spec of an earlier one; `to` 0: of the last revision that ran well and differs.

        Raises NotFoundError, ConflictError (there is none to go back to, the deployment is being deleted, or another
        deployment has claimed an endpoint since), ForbiddenError.
        """
        return await self._change(
            f"deployment {deployment}",
            lambda stored: revisions.restore_revision(stored, deployment, to, if_revision, by, traceparent, limits),
        )

    def was_just_rolled_back(self, deployment: str) -> bool:
        """See `deployment_core.was_just_rolled_back`. Raises NotFoundError."""
        stored = self._changes.read()
        return was_just_rolled_back(stored.deployment(deployment).value, stored.now)

    def preview_undo(
        self, deployment: str, *, to: int = 0, if_revision: int | None = None, limits: CallerLimits = UNLIMITED
    ) -> AdmissionResult:
        """Return what `undo` would return now, without doing it. Raises what `undo` raises."""
        return revisions.restore_revision(self._changes.read(), deployment, to, if_revision, "", limits=limits).answer

    async def switch_service(
        self,
        deployment: str,
        service: Service,
        more: Callable[[int], Sequence[Compare | Operation]],
        *,
        by: str,
        note: str,
        traceparent: str,
        restores: int | None,
    ) -> AdmissionResult:
        """Create a revision in which only this service differs; see `upgraded_services.switch_service`."""
        return await self._change(
            f"deployment {deployment}",
            lambda stored: upgraded_services.switch_service(
                stored, deployment, service, more, by=by, note=note, traceparent=traceparent, restores=restores
            ),
        )

    def read_variables(self, name: str, environment: str, *, is_changed: bool = False) -> VariableState:
        """Return the records of an environment's variables. `is_changed`: the caller is about to change them.

        Raises NotFoundError, ConflictError, NotServedError.
        """
        stored = self._changes.read()
        state = variable_revisions.read_variable_state(stored, name, environment)
        if is_changed:
            variable_revisions.check_may_change(stored, state, name)
        return state

    def read_secrets(self) -> dict[str, SecretRecord]:
        """Return the records of all secrets, by name."""
        stored = self._changes.read()
        return {key[0]: record.value for key, record in stored.cache.snapshot(stored.tables.secrets).items()}

    def preview_variables(self, asked: Deployment, submission: Submission) -> tuple[Deployment | None, Deployment]:
        """Return the deployment's last spec, and `asked` with the stored variables that it would get."""
        secrets = self.read_secrets() | {one.after.name: one.after for one in submission.secrets}
        context = read_context(self._changes.read(), asked, secrets, submission)
        return context.before, with_variables(asked, secrets, context)

    def variable_warnings(self, asked: Deployment, submission: Submission | None = None) -> tuple[str, ...]:
        """Return warnings about stored variables that a deploy overrides, removes, or gives to another image."""
        secrets = self.read_secrets() | {one.after.name: one.after for one in (submission or Submission()).secrets}
        return tuple(list_warnings(asked, secrets, read_context(self._changes.read(), asked, secrets, submission)))

    async def store_variables(
        self,
        deployment: str,
        staged: Sequence[StagedSecret],
        *,
        by: str,
        why: str,
        traceparent: str = "",
        answered: Mapping[str, int] | None = None,
        reclaimed: Collection[str] = (),
    ) -> VariablesRevision | None:
        """Store changed variables, and create a revision if the deployment gets them. Raises StaleSecretError."""
        return await self._change(
            f"deployment {deployment}",
            lambda stored: variable_revisions.store_variables(
                stored,
                deployment,
                staged,
                by=by,
                why=why,
                traceparent=traceparent,
                answered=answered,
                reclaimed=reclaimed,
            ),
        )

    async def renew_secret(self, deployment: str, name: str, version: int) -> bool:
        """Replace the replicas that use an older version of a secret, as an update would. Returns False if there are
        none."""
        return await self._change(
            f"deployment {deployment}", lambda stored: revisions.renew_secret(stored, deployment, name, version)
        )

    async def roll_back(
        self,
        record: Record[DeploymentRecord],
        good: RevisionRecord,
        why: str,
        more: Sequence[Compare | Operation] = (),
        culprit: str = "",
        reason: Reason | None = None,
    ) -> bool:
        """Create a revision with the spec of `good`, with `more` in the same transaction. Returns False when another
        writer was first. Services whose data another image has written stay as they are. `reason`: of `why`.

        Raises ConflictError when another deployment has claimed an endpoint of `good` since, or when `culprit`, the
        service that has failed, would stay.
        """
        stored = self._changes.read()
        spec, kept = record.value.spec, kept_services.find_kept(stored, record.value, good)
        if culprit in kept and fingerprint(kept[culprit]) == fingerprint(spec.services[culprit]):
            undo = advise_undo(f"zlayer rollout undo {spec.name}", spec, good.spec)
            raise ConflictError(f"{kept_services.describe_kept(kept, good.spec)}. {undo}")
        reason = reason or read_message(why, deployment=spec.name)[1]
        why, reason = kept_services.add_kept(why, reason, kept, good.spec)
        good = kept_services.with_kept(good, kept, spec)
        change = revisions.roll_back_revision(stored, record.value, good, why, more, reason)
        return change.answer and await self._changes.write(change)

    async def delete(self, deployment: str, *, if_revision: int | None = None, why: str = "") -> DeploymentRecord:
        """Mark a deployment for deletion: its replicas drain and stop, then its records are removed. Repeated calls are
        harmless."""
        return await self._change(
            f"deployment {deployment}",
            lambda stored: operator_actions.delete_deployment(stored, deployment, if_revision, why),
        )

    async def scale(
        self, deployment: str, service: str, replicas: int, reason: str = "", *, if_revision: int | None = None
    ) -> ScaleRecord:
        """Set the number of replicas. Where the spec has a fixed number, the next deploy restores that.

        Raises NotFoundError, InvalidError (the spec does not allow this number), ConflictError (the deployment is being
        deleted).
        """
        return await self._change(
            f"deployment {deployment}",
            lambda stored: operator_actions.scale_service(stored, deployment, service, replicas, reason, if_revision),
        )

    async def start(self, deployment: str, service: str) -> ScaleRecord:
        """Start a stopped service with the number of replicas that it had. Data that its volumes lack is given
        up. Raises what `scale` raises."""
        return await self._change(
            f"deployment {deployment}", lambda stored: operator_actions.start_service(stored, deployment, service)
        )

    async def stop(self, deployment: str, service: str, *, if_revision: int | None = None) -> ScaleRecord:
        """Scale a service to no replicas."""
        return await self.scale(deployment, service, 0, "stopped", if_revision=if_revision)

    async def pause(self, deployment: str, service: str, hold_s: float) -> PauseRecord:
        """Let the proxy hold the service's requests, each for at most `hold_s`. Raises NotFoundError, ConflictError,
        InvalidError (the service accepts only connections, no requests)."""
        return await self._change(
            f"deployment {deployment}",
            lambda stored: operator_actions.pause_requests(stored, deployment, service, hold_s),
        )

    async def resume(self, deployment: str, service: str) -> None:
        """Forward the service's held requests again; does nothing without a pause. Raises what `pause` raises."""
        await self._change(
            f"deployment {deployment}", lambda stored: operator_actions.resume_requests(stored, deployment, service)
        )

    async def set_maintenance(self, deployment: str, service: str, maintenance: Maintenance | None) -> None:
        """Let the proxy answer public requests with a maintenance page; None: forward them again. Raises what `pause`
        raises, and NotServedError while some nodes have an older release."""
        await self._change(
            f"deployment {deployment}",
            lambda stored: operator_actions.set_maintenance(stored, deployment, service, maintenance),
        )

    async def purge_cache(self, deployment: str, service: str, request: PurgeRequest) -> None:
        """Invalidate stored responses of the service. Raises what `pause` raises."""
        await self._change(
            f"deployment {deployment}",
            lambda stored: operator_actions.purge_cache(stored, deployment, service, request),
        )

    async def freeze(self, deployment: str, service: str, replica: int, *, frozen: bool) -> None:
        """Freeze one replica (0: all) once its requests have finished, or thaw it. Raises what `pause` raises."""
        has_more = True
        while has_more:
            has_more = await self._change(
                f"deployment {deployment}",
                lambda stored: operator_actions.freeze_replicas(stored, deployment, service, replica, frozen=frozen),
            )

    async def pause_rollout(self, deployment: str, service: str = "") -> tuple[str, ...]:
        """Replace no further replicas until `resume_rollout`; return the services that are concerned.

        Raises NotFoundError, ConflictError (no rollout is in progress).
        """
        return await self._change(
            f"deployment {deployment}", lambda stored: operator_actions.pause_rollout(stored, deployment, service)
        )

    async def resume_rollout(self, deployment: str, service: str = "") -> tuple[str, ...]:
        """Continue a paused rollout. Raises what `pause_rollout` raises."""
        return await self._change(
            f"deployment {deployment}", lambda stored: operator_actions.resume_rollout(stored, deployment, service)
        )

    async def promote(self, deployment: str, service: str = "") -> tuple[str, ...]:
        """End the canary phase: replace the other replicas now. Raises what `pause_rollout` raises."""
        return await self._change(
            f"deployment {deployment}", lambda stored: operator_actions.promote_canary(stored, deployment, service)
        )

    async def give_up_node(self, node: NodeId) -> None:
        """Record an operator's confirmation that an unreachable node runs nothing: its singletons may then start
        elsewhere.

        Raises NotFoundError, ConflictError (the node reports).
        """
        await self._change(f"node {node}", lambda stored: operator_actions.give_up_node(stored, node))

    async def drain_node(self, node: NodeId, *, drained: bool, is_forced: bool = False) -> None:
        """Drain a node: its replicas move to other nodes and it gets no new ones. `drained` False: it takes replicas
        again.

        Raises NotFoundError.
        """
        await self._change(
            f"node {node}",
            lambda stored: operator_actions.drain_node(stored, node, drained=drained, is_forced=is_forced),
        )
