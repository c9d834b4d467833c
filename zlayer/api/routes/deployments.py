"""Routes for deployments: list, create, read, watch, restart, delete."""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncGenerator
from functools import partial
from typing import Annotated, Any, Literal

import msgspec
from litestar import Controller, Request, Response, delete, get, post
from litestar.di import NamedDependency
from litestar.openapi.datastructures import ResponseSpec
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import (
    check_role,
    visible_to,
)
from zlayer.api.auth.callers import caller_name, log_write
from zlayer.api.deps import Deps, Limits, ServerDeps
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.preconditions import etag, if_match
from zlayer.api.problems import problems
from zlayer.api.response_cache import ResponseCache
from zlayer.api.routes.deploy_checks import CheckedDeploy, check_deploy
from zlayer.api.routes.image_digests import resolve_current_images
from zlayer.api.routes.losses import (
    describe_as_warnings,
    may_be_refused,
    needs_upgrade,
    require_confirmation,
)
from zlayer.api.routes.major_upgrades import choose_restart_images, upgrade_data
from zlayer.api.streams.logs import LogQuery, check_lines, log_text
from zlayer.api.streams.responses import LiveResponse, OpenStreams
from zlayer.api.updates import NoBackup, back_up, restart_services
from zlayer.config import ApiLimits
from zlayer.control import AdmissionResult
from zlayer.control.admission.senders import StaleSecretError
from zlayer.data import Author
from zlayer.data.updates.backups_core import asks_for_backups
from zlayer.errors import NotFoundError, StoreUnavailableError
from zlayer.model.api import STATES_PER_PAGE, DeploymentDetails, DeploymentProgress, DeploymentSummary, DeployRequest
from zlayer.model.past_logs import MAX_SEARCH_CHARS
from zlayer.spec import dump, dump_editable

log = logging.getLogger(__name__)

Caller = Request[Any, Any, Any]

_UNCHANGED = ResponseSpec(DeploymentDetails, generate_examples=False, description="Nothing changed")


@get("/api/v1/status", tags=["Deployments"], responses=problems(400), opt={"role": "reader", "scope": "own"})
async def list_states(
    deps: Deps,
    response_cache: NamedDependency[ResponseCache],
    request: Caller,
    limit: Annotated[int, QueryParameter(ge=1)] = STATES_PER_PAGE,
    after: FromQuery[str] = "",
) -> list[DeploymentProgress]:
    """Read deployments with all services and replicas, by name: at most `limit` (and 100) after the name `after`."""
    response_cache.allow_caching(request)
    most = min(limit, STATES_PER_PAGE)
    return [*deps.deployments.list_progress(visible_to(request), after=after, limit=most)]


class DeploymentRoutes(Controller):
    """`/api/v1/deployments`."""

    path = "/api/v1/deployments"
    tags = ["Deployments"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "reader", "scope": "name"}  # noqa: RUF012

    @get(responses=problems(400), opt={"role": "reader", "scope": "own"})
    async def list_deployments(
        self,
        deps: Deps,
        response_cache: NamedDependency[ResponseCache],
        limits: Limits,
        request: Caller,
        limit: Annotated[int | None, QueryParameter(ge=1)] = None,
        after: FromQuery[str] = "",
    ) -> list[DeploymentSummary]:
        """List deployments by name: at most `limit` (and 500) after the name `after`."""
        response_cache.allow_caching(request)
        most = min(limit or limits.list_limit, limits.list_limit)
        return [*deps.deployments.list(visible_to(request), after=after, limit=most)]

    @post(
        status_code=201,
        responses={200: _UNCHANGED, **problems(400, 409, 412, 413, 415, 422)},
        opt={"role": "deployer", "scope": "own", "previews": True},
    )
    async def create_deployment(
        self,
        data: JSONBody[DeployRequest],
        deps: Deps,
        limits: Limits,
        request: Caller,
        strict_upgrades: FromQuery[bool] = False,
        delete_files: DeleteFiles = None,
        no_backup: NoBackup = False,
    ) -> Response[DeploymentDetails]:
        """Deploy a file: 201 for a new revision, 200 if nothing changed.

        A revision contains the digests of its images. So a new revision is also created when an image was sent to the
        server since the last deploy, or with `pull_policy: always` when it changed in its registry.

        422 lists all mistakes of the file in `details`. `If-Match: "N"` replaces only revision N, and `If-None-Match:
        *` only creates a new deployment.

        If an image has a newer major version of PostgreSQL than the service's data, the answer is 409 with the code
        `upgrade-not-confirmed`. With `upgrades_data`, the data is upgraded first, and the answer comes after that.
        If the deploy would destroy data, or start a service without its data, the code is `loss-not-confirmed`;
        `accepts_losses` confirms both. The plan lists these cases in `losses`.

        Other databases are upgraded on a copy of their files when the file names a newer version. If only the image's
        tag has moved, they keep their image unless the request confirms upgrades. `strict_upgrades` answers both cases
        with `upgrade-not-confirmed` instead.

        If a service with `update: {backup: true}` gets another image, the answer comes after the backups, or is 409
        with the code `update-backup`.

        `environment` deploys an entry of the file's `environments`; `preview` needs `branch`. `images_from` takes the
        digests that another environment runs; 409 if that is not ready, or has another commit or another `build`.

        `secrets` are stored in the transaction of the revision, so a refused file changes none. With `began_at`, the
        answer is 409 if a deploy that began later has been accepted.

        `edits` names the revision whose printed file was edited; 412 if that is not the current one. The new revision
        inherits its environment, previews, origins and note, and the digests and replicas that were not edited.
        """
        checked = await check_deploy(
            request,
            data,
            deps,
            limits,
            is_plan=False,
            strict_upgrades=strict_upgrades,
            given_up=read_given_up(delete_files),
        )
        deployment, losses, revision = checked.spec, checked.losses, if_match(request)
        author = Author(
            note=data.note, restores=None, by=caller_name(request), traceparent=request.headers.get("traceparent", "")
        )
        before = deps.admission.find_record(deployment.key)
        if (
            needs_upgrade(losses) or may_be_refused(losses) or asks_for_backups(deployment)
        ):  # a file that is refused changes nothing
            await deps.admission.preview(deployment, if_revision=revision, submission=checked.submission)
        require_confirmation(
            losses, accepts_losses=data.accepts_losses, upgrades_data=data.upgrades_data, is_undo=False
        )
        made = await back_up(deps, before, deployment, is_skipped=no_backup)
        if made.ids and before is not None:
            revision = before.revision  # the checks and the backups were made for that one
            checked = msgspec.structs.replace(
                checked, submission=msgspec.structs.replace(checked.submission, backups=made.ids)
            )
        upgrades: tuple[str, ...] = ()
        if needs_upgrade(losses):
            upgrades = await upgrade_data(deps, deployment, author)
        revision = None if upgrades else revision  # each upgrade has made a revision
        if upgrades and data.edits:
            edits = deps.deployments.record(deployment.name).revision
            checked = msgspec.structs.replace(
                checked, submission=msgspec.structs.replace(checked.submission, edits=edits)
            )
        has_images = data.built or data.sent
        async with (
            deps.data.previews.deploying(deployment) if deployment.branch and has_images else contextlib.nullcontext(),
            deps.data.seeds.copied(deployment, visible_to(request), checked.submission) as copied,
        ):
            admitted = await _admit(checked, data, deps, revision, author)
        for secret in (staged.after for staged in checked.submission.secrets):
            log_write(request, "put-secret", "", secret=secret.name, version=secret.version, may_use=secret.may_use)
            log_write(request, "put-secret", "", **{f"secret:{secret.name}": secret.version})  # a field for each
        admitted = msgspec.structs.replace(admitted, is_changed=admitted.is_changed or bool(upgrades))
        _log_admitted(request, admitted)
        endpoints = [endpoint for service in deployment.services.values() for endpoint in service.endpoints]
        hosts = {host.strip("[]") for endpoint in endpoints for host in endpoint.hosts}
        with contextlib.suppress(StoreUnavailableError):  # the file is accepted, and the orders are repeated later
            await deps.certificates.repeat_failed_orders(sorted(hosts))
        details = msgspec.structs.replace(
            deps.deployments.get(admitted.record.spec.name),
            warnings=checked.warnings + describe_as_warnings(losses) + copied.warnings + made.warnings,
            backups=made.ids,
            is_changed=admitted.is_changed,
            upgrades=upgrades,
            taken=checked.promotion.summary,
            copied=copied.reports,
        )
        await deps.deployments.wait_for_routing(details.name)
        status = 201 if admitted.is_changed else 200
        return Response(details, status_code=status, headers={"ETag": etag(details.revision)})

    @get("/{name:str}", responses=problems(404))
    async def get_deployment(
        self, name: FromPath[str], deps: Deps, response_cache: NamedDependency[ResponseCache], request: Caller
    ) -> Response[DeploymentDetails]:
        """Read one deployment. Its ETag is the revision."""
        response_cache.allow_caching(request)
        details = deps.deployments.get(name)
        return Response(details, headers={"ETag": etag(details.revision)})

    @get("/{name:str}/status", responses=problems(404))
    async def get_status(
        self, name: FromPath[str], deps: Deps, response_cache: NamedDependency[ResponseCache], request: Caller
    ) -> Response[DeploymentProgress]:
        """Read a deployment with all services and replicas, at one moment."""
        response_cache.allow_caching(request)
        progress = deps.deployments.progress(name)
        return Response(progress, headers={"ETag": etag(progress.deployment.revision)})

    @get("/{name:str}/spec", media_type="application/yaml", responses=problems(404))
    async def get_spec(
        self,
        name: FromPath[str],
        deps: Deps,
        defaults: FromQuery[bool] = True,
        short_forms: FromQuery[bool] = False,
        as_json: FromQuery[bool] = False,
        revision: Annotated[int, QueryParameter(ge=0)] = 0,
    ) -> Response[str]:
        """Read the deployed file as YAML, including all default values.

        `defaults=false` omits these, and each value that other fields imply. `short_forms=true` does the same, and
        also restores database lines such as `postgres: 17`, their `${URL:…}`, and `release`. `as_json=true` writes
        the same YAML in the syntax of JSON, for callers without a parser of YAML. `revision` selects a kept
        revision; the ETag is always that of the current one.
        """
        record = deps.deployments.record(name)
        specs = {0: record.spec} | {kept.revision: kept.spec for kept in deps.deployments.history(name)}
        if revision not in specs:
            raise NotFoundError(f"revision {revision} of {name} is not kept", fix=f"zlayer rollout history {name}")
        form: Literal["yaml", "json"] = "json" if as_json else "yaml"
        if defaults and not short_forms:
            text = await asyncio.to_thread(dump, specs[revision], form)
        else:
            text = await asyncio.to_thread(dump_editable, specs[revision], form, has_short_forms=short_forms)
        return Response(text, media_type="application/yaml", headers={"ETag": etag(record.revision)})

    @get("/{name:str}/watch", media_type="application/x-ndjson", responses=problems(404))
    async def watch_deployment(
        self, name: FromPath[str], deps: Deps, limits: Limits, streams: OpenStreams
    ) -> Response[DeploymentProgress]:
        """Watch a deployment: one line of JSON now and after each change, until it is deleted."""
        deps.deployments.record(name)  # 404 before the stream starts
        live: Response[Any] = LiveResponse(_watch_progress(name, deps, limits), streams, "application/x-ndjson")
        return live

    @get("/{name:str}/logs", media_type="text/plain", responses=problems(400, 404))
    async def get_all_logs(
        self,
        name: FromPath[str],
        deps: Deps,
        limits: Limits,
        streams: OpenStreams,
        lines: Annotated[int, QueryParameter(ge=0)] = 100,
        follow: FromQuery[bool] = False,
        since_s: Annotated[float, QueryParameter(ge=0)] = 0.0,
        until_s: Annotated[float, QueryParameter(ge=0)] = 0.0,
        previous: FromQuery[bool] = False,
        timestamps: FromQuery[bool] = False,
        contains: Annotated[str, QueryParameter(max_length=MAX_SEARCH_CHARS)] = "",
    ) -> Response[str]:
        """Read the logs of all services, merged by time, with SERVICE.REPLICA before each line.

        Runs of jobs are included only if the deployment has nothing else: the newest run of each job. The parameters
        are those of a service's logs. A search by `contains` includes all runs.
        """
        check_lines(lines, limits)
        query = LogQuery(
            deployment=name,
            service="",
            lines=lines,
            follow=follow,
            replica=0,
            allocation="",
            since=time.time() - since_s if since_s else None,
            until=time.time() - until_s if until_s else None,
            previous=previous,
            timestamps=timestamps,
            contains=contains,
        )
        live: Response[Any] = LiveResponse(await log_text(query, deps, limits), streams, "text/plain")
        return live

    @post(
        "/{name:str}/restart",
        status_code=200,
        responses=problems(400, 404, 409, 412),
        opt={"role": "operator", "scope": "name"},
    )
    async def restart_deployment(
        self,
        name: FromPath[str],
        deps: Deps,
        limits: Limits,
        request: Caller,
        same_image: FromQuery[bool] = False,
        delete_files: DeleteFiles = None,
        no_backup: NoBackup = False,
    ) -> DeploymentDetails:
        """Replace all replicas as an update would, by a new revision.

        The images are looked up again in their registries, unless `same_image` is set. A new image of a service with
        `update: {backup: true}` is preceded by the backups and by its `release`.
        """
        record = deps.deployments.record(name)
        digests, warnings = (
            await resolve_current_images(record.spec, deps, limits.registry_timeout_s) if not same_image else ({}, ())
        )
        digests, kept = await choose_restart_images(deps, record.spec, digests)
        restarted = await restart_services(
            request, deps, record, "", digests, given_up=read_given_up(delete_files), no_backup=no_backup
        )
        log_write(request, "restart", record.spec.name, revision=restarted.record.revision)
        warnings += kept + restarted.warnings
        return msgspec.structs.replace(deps.deployments.get(name), warnings=warnings, backups=restarted.backups)

    @delete(
        "/{name:str}",
        status_code=204,
        responses=problems(400, 404, 409, 412),
        opt={"role": "operator", "scope": "name", "previews": True},
    )
    async def delete_deployment(self, name: FromPath[str], deps: Deps, request: Caller) -> None:
        """Delete a deployment. Its replicas drain and stop first; watch it to see when that is done.

        A preview is deleted with its volumes, generated secrets and built images.
        """
        check_role(request, deps.deployments.record(name).spec)
        record = await deps.admission.delete(name, if_revision=if_match(request))
        log_write(request, "delete", record.spec.name, revision=record.revision)


async def _admit(
    checked: CheckedDeploy, data: DeployRequest, deps: ServerDeps, revision: int | None, author: Author
) -> AdmissionResult:
    """Store the revision with its secrets. These are compared again if another request has just changed one."""
    admit = partial(
        deps.admission.admit,
        checked.spec,
        if_revision=revision,
        limits=checked.caller,
        generate=deps.secrets.generate,
        note=author.note,
        by=author.by,
        traceparent=author.traceparent,
    )
    try:
        return await admit(submission=checked.submission)
    except StaleSecretError:
        _, staged = await deps.secrets.stage(checked.spec, data.secrets, deps.data.passwords.check, checked.taken_back)
        return await admit(submission=msgspec.structs.replace(checked.submission, secrets=staged))


def _log_admitted(request: Caller, admitted: AdmissionResult) -> None:
    record = admitted.record
    action = "deploy" if admitted.is_changed else "deploy unchanged"
    log_write(request, action, record.spec.name, revision=record.revision)


async def _watch_progress(name: str, deps: ServerDeps, limits: ApiLimits) -> AsyncGenerator[bytes, None]:
    """Yield a line for each change, and at least every `watch_pause_s` seconds to detect a broken connection."""
    changed = deps.deployments.changed()
    sent: DeploymentProgress | None = None
    while True:
        begun_at = time.monotonic()
        progress = sent  # keep the last progress while the store cannot be read: the deployment may still exist
        try:
            progress = deps.deployments.progress(name)
        except NotFoundError:
            return
        except StoreUnavailableError:
            log.info("watch waits for the store", extra={"deployment": name})
        took_s = time.monotonic() - begun_at
        if progress is not None and progress != sent:
            sent = progress
            yield msgspec.json.encode(progress) + b"\n"
        await asyncio.sleep(min(20 * took_s, 0.2))  # the rollout needs the same thread: a watcher gets a twentieth
        if not await changed.wait(limits.watch_pause_s) and sent is not None:
            yield msgspec.json.encode(sent) + b"\n"
