"""Resolves image tags to digests for deploys and restarts. A revision holds digests, so a tag that moves changes
nothing.

Nodes take content by its digest from wherever it is stored, and digests are no secrets. So a registry has to send the
manifest of each digest that is new to a deployment. Otherwise a caller who is limited to one deployment could run the
images of others.
"""

import asyncio
import contextlib
from collections.abc import Collection, Mapping
from types import MappingProxyType

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.errors import ForbiddenError, NotFoundError, ZlayerError
from zlayer.model.deployment import Deployment, ImageSpec, Service
from zlayer.model.records import DeploymentRecord
from zlayer.model.workload import fingerprint
from zlayer.node.images import NO_LOGIN, Credential, check_secret
from zlayer.spec import parse_reference


async def resolve_images(
    spec: Deployment,
    deps: ServerDeps,
    timeout_s: float,
    *,
    is_limited: bool,
    pinned: Mapping[str, str] = MappingProxyType({}),
) -> tuple[Deployment, tuple[str, ...]]:
    """Return the deployment with the digests and processors of its images, and warnings.

    If a registry does not answer, the image keeps the digest of the current revision (`admission_core.carry_over`).
    Without one, each node resolves the tag itself. `is_limited`: the caller may use some deployments only; then an
    image by digest needs a registry that has it, or ForbiddenError is raised. `pinned`: digests by service, which
    another deployment of the caller runs.
    """
    try:
        current = deps.deployments.record(spec.name)
    except NotFoundError:
        current = None
    names = [name for name in spec.services if name not in pinned]
    digests = await asyncio.gather(*(_digest_for_deploy(spec.services[name], current, deps) for name in names))
    used = [service.image for service in current.spec.services.values()] if current is not None else []
    known = {image.digest for image in used}
    if not is_limited:
        known |= _named_digests(spec)
    spec, problems = await _resolve(spec, {**dict(zip(names, digests, strict=True)), **pinned}, known, deps, timeout_s)
    if is_limited:
        _require_proof(spec, {image.name for image in used}, problems)
    spec = await _with_architectures(spec, current, deps, timeout_s)
    warnings = [
        _unresolved_warning(name, spec, problem)
        if spec.services[name].image.pull_policy == "always"
        else f"{name}: {spec.services[name].image.name} cannot be looked up, so each node pulls its tag: {problem}"
        for name, problem in problems.items()
    ]
    secret_warnings = [
        await _pull_secret_warning(service, deps) for name, service in spec.services.items() if name not in problems
    ]
    return spec, (*warnings, *filter(None, secret_warnings))


async def ask_without_node_logins(image: ImageSpec, deps: ServerDeps, timeout_s: float) -> str:
    """Return why the registry does not send the image to a caller who has only the image's pull secret, if any; empty:
    it does, or the cluster has no login for this registry.

    Nodes would use their own logins, or run a copy that another deployment has pulled with its pull secret.
    """
    reference, images = parse_reference(image.name), deps.node.images
    has_login = any(secret.registry == reference.registry for secret in await deps.pull_secrets.list())
    if not (has_login or await images.credentials.find(reference.registry, reference.repository)):
        return ""
    if image.pull_policy == "if_not_present" and await images.find_uploaded(image.name) is not None:
        return ""  # the deploy takes the image that was pushed
    return (await _registry_digest(image, (), deps, timeout_s, NO_LOGIN))[1]


async def _pull_secret_warning(service: Service, deps: ServerDeps) -> str:
    """Return why the service's pull secret cannot be used; empty if it can. The image itself is known, so that only a
    node that has to pull it would notice."""
    image = service.image
    if image.pull_secret is None:
        return ""
    try:
        check_secret(image.pull_secret, await deps.pull_secrets.find(image.pull_secret), image.name)
    except ZlayerError as exc:
        return f"{service.name}: {exc.why}. Try: {exc.fix}"
    return ""


async def _with_architectures(
    spec: Deployment, current: DeploymentRecord | None, deps: ServerDeps, timeout_s: float
) -> Deployment:
    """Return the deployment with the processors of each image that it does not have yet."""
    before = current.spec.services.values() if current is not None else ()
    known = {service.image.digest for service in before}
    new = {_image_key(service.image): service.image for service in spec.services.values()}
    new = {key: image for key, image in new.items() if image.digest and image.digest not in known}
    found = dict(
        zip(new, await asyncio.gather(*(_architectures(one, deps, timeout_s) for one in new.values())), strict=True)
    )
    services = {
        name: msgspec.structs.replace(
            service,
            image=msgspec.structs.replace(service.image, architectures=found.get(_image_key(service.image), ())),
        )
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)


async def _architectures(image: ImageSpec, deps: ServerDeps, timeout_s: float) -> tuple[str, ...]:
    """Return the processors that the image is for; empty if its source does not answer."""
    with contextlib.suppress(TimeoutError, ZlayerError, OSError):
        async with asyncio.timeout(timeout_s):
            return await deps.node.images.architectures(image.name, image.digest, await _credential_of(image, deps))
    return ()


async def resolve_current_images(
    spec: Deployment, deps: ServerDeps, timeout_s: float
) -> tuple[Mapping[str, str], tuple[str, ...]]:
    """Return the current digest of each service's image, and warnings. The digest is empty when the registry does not
    answer."""
    names = list(spec.services)
    digests = await asyncio.gather(*(_local_digest(spec.services[name].image, deps) for name in names))
    known = {service.image.digest for service in spec.services.values()} | _named_digests(spec)
    spec, problems = await _resolve(spec, dict(zip(names, digests, strict=True)), known, deps, timeout_s)
    resolved = {name: service.image.digest for name, service in spec.services.items()}
    return resolved, tuple(_unresolved_warning(name, spec, problem) for name, problem in problems.items())


def _named_digests(spec: Deployment) -> set[str]:
    """Return the digests in the names of the images."""
    return {parse_reference(service.image.name).digest or "" for service in spec.services.values()} - {""}


def _require_proof(spec: Deployment, used: Collection[str], problems: Mapping[str, str]) -> None:
    """Raise ForbiddenError for an image by digest that no registry sent, unless the deployment uses it already."""
    for name, service in spec.services.items():
        image = service.image
        if not image.digest and image.name not in used and parse_reference(image.name).digest is not None:
            raise ForbiddenError(
                f"service {name}: you may not use this image by its digest",
                where=image.name,
                why=problems.get(name, "it is not stored under this name"),
                fix="use an image that its registry sends, or its tag",
            )


def _unresolved_warning(name: str, spec: Deployment, problem: str) -> str:
    return f"{name}: it is not known whether {spec.services[name].image.name} has changed: {problem}"


async def _digest_for_deploy(service: Service, current: DeploymentRecord | None, deps: ServerDeps) -> str | None:
    """Return the digest for a deploy, or None when the registry must be asked."""
    image, services = service.image, current.spec.services if current is not None else {}
    previous = services.get(service.name)
    if previous is not None and previous.image.name != image.name:
        previous = None
    if current is not None and previous is not None and not previous.image.digest and image.pull_policy != "always":
        # Revisions of earlier releases have no digest. Adding one would replace the containers of an unchanged
        # service.
        sent = await deps.node.images.find_uploaded(image.name)
        if _can_keep_containers(service, previous) and (sent is None or sent.sent_at <= current.updated_at):
            return ""
    if image.pull_policy == "always":
        return None
    if (local := await _local_digest(image, deps)) is not None:
        return local
    candidates = [previous, *services.values()]
    other_digests = (other.image.digest for other in candidates if other is not None and other.image.name == image.name)
    return next(filter(None, other_digests), None) or await _stored_digest(image, deps) or None


async def _local_digest(image: ImageSpec, deps: ServerDeps) -> str | None:
    """Return the digest of an image that needs no registry: it was sent to the servers, or `pull_policy` is `never`."""
    if image.pull_policy == "never":
        return await _stored_digest(image, deps)
    sent = await deps.node.images.find_uploaded(image.name) if image.pull_policy != "always" else None
    return sent.digest if sent is not None else None


async def _stored_digest(image: ImageSpec, deps: ServerDeps) -> str:
    """Return the digest that this server has stored under the name, or an empty string."""
    record = await deps.node.images.find(image.name)
    return record.resolved if record is not None else ""


def _can_keep_containers(service: Service, current: Service) -> bool:
    """Return whether containers of `current` could stay, apart from the image's digest."""
    image = msgspec.structs.replace(service.image, digest=current.image.digest)
    same = msgspec.structs.replace(
        service, image=image, restarts=current.restarts, secrets=current.secrets, live_passwords=current.live_passwords
    )
    return fingerprint(same) == fingerprint(current)


async def _resolve(
    spec: Deployment, digests: Mapping[str, str | None], known: Collection[str], deps: ServerDeps, timeout_s: float
) -> tuple[Deployment, Mapping[str, str]]:
    """Return the deployment with digests, and the problem by service for registries that failed.

    `digests` has digests by service; None asks the registry, once for each image. `known`: see `Images.digest_of`.
    """
    unresolved = (spec.services[name].image for name, digest in digests.items() if digest is None)
    images = {_image_key(image): image for image in unresolved}
    results = await asyncio.gather(*(_registry_digest(image, known, deps, timeout_s) for image in images.values()))
    answers = dict(zip(images, results, strict=True))
    services, problems = dict(spec.services), {}
    for name, known_digest in digests.items():
        image = services[name].image
        digest, problem = (known_digest, "") if known_digest is not None else answers[_image_key(image)]
        image = msgspec.structs.replace(image, digest=digest)
        services[name] = msgspec.structs.replace(services[name], image=image)
        if problem:
            problems[name] = problem
    return msgspec.structs.replace(spec, services=services), problems


def _image_key(image: ImageSpec) -> tuple[str, str | None]:
    return image.name, image.pull_secret


async def _registry_digest(
    image: ImageSpec, known: Collection[str], deps: ServerDeps, timeout_s: float, default: Credential | None = None
) -> tuple[str, str]:
    """Return the name's current digest in its registry, or an empty string and the reason. `default`: the login
    for an image without a pull secret; None: those of the node."""
    try:
        async with asyncio.timeout(timeout_s):
            credential = await _credential_of(image, deps) or default
            return await deps.node.images.digest_of(image.name, credential, known=known), ""
    except TimeoutError:
        return "", f"no answer in {timeout_s:g} s"
    except (ZlayerError, OSError) as exc:
        return "", str(exc)


async def _credential_of(image: ImageSpec, deps: ServerDeps) -> Credential | None:
    """Return the login of the image's pull secret, if it has one. Raises ZlayerError."""
    if image.pull_secret is None:
        return None
    sealed = check_secret(image.pull_secret, await deps.pull_secrets.find(image.pull_secret), image.name)
    return deps.pull_secrets.open(sealed)
