"""Routes for deployments: list, create, read, watch, restart, delete."""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncGenerator
from typing import Annotated, Any

import msgspec
from litestar import Controller, Request, Response, delete, get, post
from litestar.di import NamedDependency
from litestar.openapi.datastructures import ResponseSpec
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import (
    check_deployment,
    check_environment,
    check_image,
    check_may_consent,
    check_role,
    is_own_preview,
    is_remote,
    limits_of,
    visible_to,
)
from zlayer.api.auth.callers import caller_name, log_write
from zlayer.api.deps import Deps, Limits, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.response_cache import ResponseCache
from zlayer.api.routes.caller_limits import check_caller
from zlayer.api.routes.image_digests import resolve_current_images, resolve_images
from zlayer.api.routes.losses import (
    describe_as_warnings,
    find_losses,
    needs_upgrade,
    require_confirmation,
    with_strict_upgrades,
)
from zlayer.api.routes.major_upgrades import choose_restart_images, upgrade_data
from zlayer.api.routes.preconditions import etag, if_match
from zlayer.api.routes.promotions import find_promotion, name_images
from zlayer.api.sent_files import keep_conflicting_files, require_sent, resolve_sent_files
from zlayer.api.streams.logs import LogQuery, check_lines, log_text
from zlayer.api.streams.responses import LiveResponse, OpenStreams
from zlayer.config import ApiLimits
from zlayer.control import AdmissionResult, describe_consent, policy_warnings, with_consent
from zlayer.data import Author
from zlayer.errors import NotFoundError, StoreUnavailableError
from zlayer.model.api import STATES_PER_PAGE, DeploymentDetails, DeploymentProgress, DeploymentSummary, DeployRequest
from zlayer.model.deployment import Deployment
from zlayer.spec import dump, dump_short, parse, require_served, use_built_images, use_sent_files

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

        `environment` deploys an entry of the file's `environments`; `preview` needs `branch`. `images_from` takes the
        digests that another environment runs; 409 if that is not ready, or has another commit or another `build`.
        """
        promotion = await find_promotion(request, data, deps)
        deployment, warnings = await parse_request(request, promotion.request, deps)
        caller = await check_caller(request, deployment, deps, limits.registry_timeout_s)
        await name_images(promotion, deps)
        deployment, image_warnings = await resolve_images(
            deployment, deps, limits.registry_timeout_s, is_limited=bool(caller.deployments), pinned=promotion.digests
        )
        decides_upgrades = strict_upgrades or data.upgrades_data or data.accepts_losses
        if not decides_upgrades:
            deployment, kept = await deps.data.upgrades.keep_versions(deployment)
            image_warnings += kept
        deployment, unsent = await resolve_sent_files(deployment, deps)
        require_sent(unsent)
        deployment, conflicts = await keep_conflicting_files(deployment, deps)
        await deps.secrets.check_logins(deployment)
        await deps.certificates.zones.check_auto_hosts(deployment)
        author = {"by": caller_name(request), "traceparent": request.headers.get("traceparent", "")}
        revision, upgrading = if_match(request), Author(note=data.note, restores=None, **author)
        losses = await find_losses(deps, deployment) + conflicts
        losses = with_strict_upgrades(losses) if decides_upgrades else losses
        if needs_upgrade(losses) or any(loss.confirmed_by for loss in losses):
            await deps.admission.preview(deployment, if_revision=revision)  # a file that is refused changes nothing
        require_confirmation(
            losses, accepts_losses=data.accepts_losses, upgrades_data=data.upgrades_data, is_undo=False
        )
        upgrades = await upgrade_data(deps, deployment, upgrading) if needs_upgrade(losses) else ()
        revision = None if upgrades else revision  # each upgrade has made a revision
        has_images = data.built or data.sent
        async with (
            deps.data.previews.deploying(deployment) if deployment.branch and has_images else contextlib.nullcontext(),
            deps.data.seeds.copied(deployment, visible_to(request)) as copied,
        ):
            admitted = await deps.admission.admit(
                deployment,
                if_revision=revision,
                note=data.note,
                limits=caller,
                generate=deps.secrets.generate,
                **author,
            )
        admitted = msgspec.structs.replace(admitted, is_changed=admitted.is_changed or bool(upgrades))
        _log_admitted(request, admitted)
        endpoints = [endpoint for service in deployment.services.values() for endpoint in service.endpoints]
        hosts = {host.strip("[]") for endpoint in endpoints for host in endpoint.hosts}
        with contextlib.suppress(StoreUnavailableError):  # the file is accepted, and the orders are repeated later
            await deps.certificates.repeat_failed_orders(sorted(hosts))
        details = msgspec.structs.replace(
            deps.deployments.get(admitted.record.spec.name),
            warnings=warnings + image_warnings + describe_as_warnings(losses) + copied.warnings,
            is_changed=admitted.is_changed,
            upgrades=upgrades,
            taken=promotion.summary,
            copied=copied.reports,
        )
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
    async def get_spec(self, name: FromPath[str], deps: Deps, defaults: FromQuery[bool] = True) -> Response[str]:
        """Read the deployed file as YAML, including all default values. `defaults=false` leaves these out."""
        record = deps.deployments.record(name)
        text = await asyncio.to_thread(dump if defaults else dump_short, record.spec)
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
    ) -> Response[str]:
        """Read the logs of all services, merged by time, with SERVICE.REPLICA before each line.

        Runs of jobs are included only if the deployment has nothing else: the newest run of each job. The parameters
        are those of a service's logs.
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
    ) -> DeploymentDetails:
        """Replace all replicas as an update would, by a new revision.

        The images are looked up again in their registries, unless `same_image` is set.
        """
        revision, spec = if_match(request), deps.deployments.record(name).spec
        digests, warnings = (
            await resolve_current_images(spec, deps, limits.registry_timeout_s) if not same_image else ({}, ())
        )
        author = {"by": caller_name(request), "traceparent": request.headers.get("traceparent", "")}
        digests, kept = await choose_restart_images(deps, spec, digests)
        record = await deps.admission.restart_all(name, digests=digests, if_revision=revision, **author)
        log_write(request, "restart", record.spec.name, revision=record.revision)
        return msgspec.structs.replace(deps.deployments.get(name), warnings=warnings + kept)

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


async def parse_request(request: Caller, data: DeployRequest, deps: ServerDeps) -> tuple[Deployment, tuple[str, ...]]:
    """Parse a deployment file and check what the caller may use.

    Raises as `parse_file`, and ForbiddenError for a deployment or image that is not allowed.
    """
    if is_remote(request):  # a relative path would refer to the caller's machine
        data = msgspec.structs.replace(data, folder="")
    deployment, warnings = await asyncio.to_thread(parse_file, data, deps)
    check_role(request, deployment)
    if not is_own_preview(request, deployment):
        check_environment(request, deployment)
        check_deployment(request, deployment.name)
    if deployment.branch:  # only now is the app known, whose stored revision has the host
        policy = deps.admission.preview_policy(deployment.base)
        deployment, warnings = await asyncio.to_thread(parse_file, data, deps, policy.host)
        warnings += policy_warnings(deployment, policy)
        deployment = deps.admission.as_preview(deps.admission.with_project_volumes(deployment))
    else:
        deployment, shared = deps.admission.share_http_port(deps.admission.with_project_volumes(deployment))
        warnings += shared
    if data.allows_machine:
        check_may_consent(request)
        deployment = with_consent(deployment)
        warnings += describe_consent(deployment)
    for service in deployment.services.values():
        check_image(request, service.image.name)
    warnings += deps.admission.access_warnings(deployment, is_limited=bool(limits_of(request)))
    warnings += await deps.data.continuous.warnings(deployment) if deps.data.continuous else ()
    return deployment, warnings + deps.data.schedule.warnings(deployment) + deps.data.standbys.warnings(deployment)


def parse_file(data: DeployRequest, deps: ServerDeps, preview_host: str = "") -> tuple[Deployment, tuple[str, ...]]:
    """Parse a deployment file and return it with warnings. Raises InvalidError, such as SpecInvalidError."""
    parsed = parse(
        data.spec,
        source=data.source,
        limits=deps.spec,
        folder=data.folder,
        error_pages=data.error_pages,
        environment=data.environment,
        branch=data.branch,
        preview_host=preview_host,
    )
    warnings = require_served(parsed)
    deployment, unsent = use_sent_files(use_built_images(parsed, data.built), data.sent)
    return deployment, tuple(str(warning) for warning in (*parsed.warnings, *warnings, *unsent))


def _log_admitted(request: Caller, admitted: AdmissionResult) -> None:
    record = admitted.record
    action = "deploy" if admitted.is_changed else "deploy unchanged"
    log_write(request, action, record.spec.name, revision=record.revision)


async def _watch_progress(name: str, deps: ServerDeps, limits: ApiLimits) -> AsyncGenerator[bytes, None]:
    """Yield a line for each change, and at least every `watch_pause_s` seconds to detect a broken connection."""
    changed = deps.deployments.changed()
    sent: DeploymentProgress | None = None
    while True:
        progress = sent  # keep the last progress while the store cannot be read: the deployment may still exist
        try:
            progress = deps.deployments.progress(name)
        except NotFoundError:
            return
        except StoreUnavailableError:
            log.info("watch waits for the store", extra={"deployment": name})
        if progress is not None and progress != sent:
            sent = progress
            yield msgspec.json.encode(progress) + b"\n"
        if not await changed.wait(limits.watch_pause_s) and sent is not None:
            yield msgspec.json.encode(sent) + b"\n"
