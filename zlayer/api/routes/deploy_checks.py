"""What a plan and a deploy have in common: from the request to the spec, secrets and losses that admission gets."""

import asyncio
from collections.abc import Sequence
from typing import Any

import msgspec
from litestar import Request

from zlayer.api.auth.authorization import (
    check_image,
    check_may_consent,
    check_may_deploy,
    environments_of,
    is_own_preview,
    is_remote,
    limits_of,
    may_store_secrets,
)
from zlayer.api.auth.callers import caller_hash
from zlayer.api.built_sites import check_built_sites
from zlayer.api.deps import ServerDeps
from zlayer.api.former_values import find_overridden, warn_of_former_hosts
from zlayer.api.promotions import find_promotion, name_images
from zlayer.api.replaced_values import check_senders_keys, check_senders_secrets, keep_replaced_values
from zlayer.api.returning_values import check_returning_values
from zlayer.api.routes.image_digests import ask_without_node_logins, resolve_images
from zlayer.api.routes.losses import (
    find_losses,
    with_strict_upgrades,
)
from zlayer.api.sent_files import keep_conflicting_files, require_sent, resolve_sent_files
from zlayer.api.updates import find_sqlite_releases
from zlayer.config import ApiLimits
from zlayer.control import CallerLimits, Promotion, describe_consent, policy_warnings, repository_of, with_consent
from zlayer.control.admission.edits_core import inherit_settings, list_same_images
from zlayer.control.admission.senders import Submission
from zlayer.control.secrets.fixed_values_core import record_replaced
from zlayer.errors import ForbiddenError, InvalidError
from zlayer.model.api import DeployRequest
from zlayer.model.deployment import WRITTEN_DOCKERFILE, Deployment
from zlayer.model.diagnosis.deploy_command_core import name_file
from zlayer.model.origins import Origins, OriginsView, short_hash
from zlayer.model.plan import Loss, SecretChange
from zlayer.spec import Parsed, parse, require_served, use_built_images, use_sent_files

Caller = Request[Any, Any, Any]

_UNTIL_NEXT_SHIP = "the next `zlayer ship` undoes this edit, unless you also make it in the project's files"


class CheckedDeploy(msgspec.Struct, frozen=True, kw_only=True):
    """A request that only admission can still refuse."""

    spec: Deployment
    submission: Submission
    caller: CallerLimits
    promotion: Promotion
    secrets: dict[str, SecretChange]
    taken_back: set[str]  # the secrets that a sender no longer gives
    losses: tuple[Loss, ...]
    warnings: tuple[str, ...]
    unsent: tuple[str, ...]


async def check_deploy(
    request: Caller,
    data: DeployRequest,
    deps: ServerDeps,
    limits: ApiLimits,
    *,
    is_plan: bool,
    strict_upgrades: bool = False,
    given_up: Sequence[str] = (),
) -> CheckedDeploy:
    """Parse and check a request, and resolve its images. `is_plan`: they need not be built or sent yet.

    Changes no deployment and no secret. Raises ZlayerError.
    """
    if (data.secrets or data.secret_hashes) and not may_store_secrets(request):  # it could guess a value
        why = "that needs the role operator, without a limit to deployments"
        raise ForbiddenError("you may not store secrets", why=why, fix="send the file without `secrets`")
    if data.edits and (data.environment or data.branch or data.images_from or data.origins):
        fix = "leave out `environment`, `branch`, `images_from` and `origins`"
        raise InvalidError("an edit inherits its environment, images and origins", fix=fix)
    promotion = await find_promotion(request, data, deps)
    spec, warnings = await parse_request(request, promotion.request, deps)
    caller = await check_caller(request, spec, deps, limits.registry_timeout_s)
    if not is_plan:
        await name_images(promotion, deps)
    pinned = list_same_images(spec, deps.deployments.record(spec.name).spec) if data.edits else promotion.digests
    spec, of_images = await resolve_images(
        spec, deps, limits.registry_timeout_s, is_limited=bool(caller.deployments), pinned=pinned
    )
    unbuilt = promotion.request.built if is_plan else {}
    warnings += tuple(warning for warning in of_images if warning.partition(":")[0] not in unbuilt)
    if deps.data.discover_databases is not None:
        spec = await deps.data.discover_databases(spec)
    decides_upgrades = strict_upgrades or data.upgrades_data or data.accepts_losses
    if not decides_upgrades:
        spec, kept = await deps.data.upgrades.keep_versions(spec)
        warnings += kept
    spec, unsent = await resolve_sent_files(spec, deps)
    if not is_plan:
        require_sent(unsent)
    if not is_plan and WRITTEN_DOCKERFILE in data.spec:
        warnings += await check_built_sites(deps, spec, lambda: _parse_text(data, deps).require())
    spec, conflicts = await keep_conflicting_files(spec, deps)
    # The server adds the caller, so that no sender can agree for another one
    consents = {
        one: short_hash(caller_hash(request), one) for one in (*(data.origins or Origins()).consents, *conflicts)
    }
    before = deps.admission.describe_origins(spec)[0] if conflicts or data.origins else OriginsView()
    warnings += tuple(conflicts.pop(image).line for image in [*conflicts] if consents[image] in before.consents)
    await deps.secrets.check_logins(spec)
    await deps.certificates.zones.check_auto_hosts(spec)
    taken_back = before.origins.given_secrets - data.origins.given_secrets if before.origins and data.origins else set()
    secrets, staged = await deps.secrets.stage(spec, data.secrets, deps.data.passwords.check, taken_back)
    if data.secret_hashes:
        secrets |= await deps.secrets.compare(spec, data.secret_hashes, taken_back)
    sent = {secret.after.name: data.secrets[secret.after.name] for secret in staged}
    protected = await keep_replaced_values(deps, spec, data.origins, data.secrets)
    overridden = await find_overridden(deps, spec, data.origins, sent)
    submission = Submission(
        secrets=(*staged, *protected.values()),
        origins=record_replaced(spec.name, before.origins, data.origins),
        began_at=data.began_at,
        kept_from=data.kept_from,
        edits=data.edits,
        file=name_file(data),
        consents=tuple(consents.values()),
        overridden=tuple(name for name in overridden if name not in protected),
    )
    await check_returning_values(deps, spec, submission, sent)
    await check_senders_keys(deps, spec, data.origins, sent, protected)
    await check_senders_secrets(deps, spec, before.origins, data.origins, sent)
    warnings += deps.admission.variable_warnings(spec, submission)
    warnings += await warn_of_former_hosts(deps, spec)
    losses = await find_losses(deps, spec, unbuilt=unbuilt, submission=submission, given_up=given_up)
    losses += tuple(conflicts.values())
    answered = None if is_plan or deps.ask_sites is None else await deps.ask_sites(spec)
    sqlite_releases = () if is_plan else await find_sqlite_releases(deps, spec)
    return CheckedDeploy(
        spec=spec,
        submission=msgspec.structs.replace(submission, answered=answered, sqlite_releases=sqlite_releases),
        caller=caller,
        promotion=promotion,
        secrets=secrets,
        taken_back=taken_back,
        losses=with_strict_upgrades(losses) if decides_upgrades and not is_plan else losses,
        warnings=warnings,
        unsent=unsent,
    )


async def parse_request(request: Caller, data: DeployRequest, deps: ServerDeps) -> tuple[Deployment, tuple[str, ...]]:
    """Parse a deployment file and check what the caller may use.

    Raises as `parse_file`, and ForbiddenError for a deployment or image that is not allowed.
    """
    if is_remote(request):  # a relative path would refer to the caller's machine
        data = msgspec.structs.replace(data, folder="")
    deployment, warnings = await asyncio.to_thread(parse_file, data, deps)
    if data.edits and (record := deps.admission.find_record(deployment.key)) is not None:
        deployment = inherit_settings(deployment, record.spec)
        warnings += (_UNTIL_NEXT_SHIP,) * (deps.admission.describe_origins(deployment)[0].origins is not None)
    check_may_deploy(request, deployment)
    if deployment.branch and data.edits:
        deployment = deps.admission.as_preview(deps.admission.with_project_volumes(deployment))
    elif deployment.branch:  # only now is the app known, whose stored revision has the host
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
    warnings += deps.data.update_backups.warnings(deployment) if deps.data.update_backups else ()
    return deployment, warnings + deps.data.schedule.warnings(deployment) + deps.data.standbys.warnings(deployment)


def parse_file(data: DeployRequest, deps: ServerDeps, preview_host: str = "") -> tuple[Deployment, tuple[str, ...]]:
    """Parse a deployment file and return it with warnings. Raises InvalidError, such as SpecInvalidError."""
    parsed = _parse_text(data, deps, preview_host)
    warnings = require_served(parsed)
    deployment, unsent = use_sent_files(use_built_images(parsed, data.built), data.sent)
    return deployment, tuple(str(warning) for warning in (*parsed.warnings, *warnings, *unsent))


def _parse_text(data: DeployRequest, deps: ServerDeps, preview_host: str = "") -> Parsed:
    return parse(
        data.spec,
        source=data.source,
        limits=deps.spec,
        folder=data.folder,
        error_pages=data.error_pages,
        environment=data.environment,
        branch=data.branch,
        preview_host=preview_host,
    )


async def check_caller(
    request: Request[Any, Any, Any], spec: Deployment, deps: ServerDeps, timeout_s: float
) -> CallerLimits:
    """Return the limits, which admission checks again in its transaction. Raises ForbiddenError.

    `timeout_s`: for the answers of registries.
    """
    limits = CallerLimits(limits_of(request), inherited=environments_of(request))
    if not limits.deployments:
        return limits
    if is_own_preview(request, spec):  # it may keep the images of production; admission refuses all else of it
        named = {spec.base.lower(), spec.key}
        inherited = tuple(name for name in limits.inherited if name not in named)
        limits = CallerLimits(tuple(sorted({*limits.deployments, *named})), inherited=inherited)
    deps.admission.check_limits(spec, limits)  # before a pull secret is sent anywhere
    known = deps.admission.repositories_of(limits.deployments)
    new = (service.image for service in spec.services.values() if repository_of(service.image.name) not in known)
    images = {(image.name, image.pull_secret, image.pull_policy): image for image in new}.values()
    answers = await asyncio.gather(*(ask_without_node_logins(image, deps, timeout_s) for image in images))
    private = {repository_of(image.name): why for image, why in zip(images, answers, strict=True) if why}
    if private:
        deps.admission.check_limits(spec, CallerLimits(limits.deployments, private, limits.inherited))
    return limits
