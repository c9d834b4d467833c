"""What deploys, restarts and undos do first when they change the major version of a PostgreSQL service."""

from collections.abc import Mapping

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.control import CallerLimits
from zlayer.data import Author
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment
from zlayer.model.storage.data import RestoreRecord


async def upgrade_data(deps: ServerDeps, asked: Deployment, author: Author) -> tuple[str, ...]:
    """Upgrade the data of each service whose new image needs that, by one revision each. Return a report for each.

    Raises UpgradeFailedError, ConflictError.
    """
    changes = await deps.data.upgrades.plan(asked)
    return tuple([await deps.data.upgrades.upgrade(change, author) for change in changes])


async def undo_upgrades(deps: ServerDeps, spec: Deployment, author: Author) -> tuple[str, ...]:
    """Give each service its former data if `spec`, that of an earlier revision, has its former major version.

    Return a report for each service. Raises UpgradeFailedError, ConflictError.
    """
    undone = await deps.data.upgrades.plan_undo(spec)
    reports = [
        await deps.data.upgrades.undo(spec.name, change.after.spec.name, kept, author, change.after.spec)
        for change, kept in undone
    ]
    return tuple(reports)


async def check_passwords(deps: ServerDeps, earlier: Deployment) -> None:
    """Raise ConflictError if a revision has a value of a secret that its database no longer accepts."""
    present = deps.deployments.record(earlier.name).spec.services
    changed = {
        (secret, version)
        for name, service in earlier.services.items()
        for secret, version in service.secrets.items()
        if name in present and present[name].secrets.get(secret, version) != version
    }
    for secret, version in sorted(changed):
        value = (await deps.secrets.read_values(secret)).get(version)
        try:
            if value is not None:
                await deps.data.passwords.check(secret, value, may_be_stopped=True)
        except ConflictError as exc:
            raise ConflictError(
                f"that revision has an earlier value of {secret}, which its database refuses",
                why="the password in the database was changed since, so its clients would be locked out",
                fix="deploy the earlier file, which gets the present value; or change the password in the database "
                "back, and repeat this",
            ) from exc


async def undo_last_upgrade(
    deps: ServerDeps, deployment: str, service: str, by: str, former: str = "", *, limits: CallerLimits
) -> RestoreRecord | None:
    """Undo the service's last exchange of data, or the one with the ID `former`, if that has changed its major version;
    else return None. Raises NotFoundError, ConflictError, ForbiddenError."""
    upgrades = deps.data.upgrades
    kept = (
        await upgrades.find_former(deployment, service, former) if former else upgrades.find_last(deployment, service)
    )
    if kept is None or kept.version is None:
        return None
    deps.admission.check_service_limits(deployment, kept.version.spec, limits)
    await upgrades.undo(deps.deployments.record(deployment).spec.name, service, kept, Author(by=by), None)
    kept = upgrades.find_last(deployment, service) or kept
    return msgspec.structs.replace(kept, version=kept.version and msgspec.structs.replace(kept.version, services=""))


async def choose_restart_images(
    deps: ServerDeps, spec: Deployment, digests: Mapping[str, str]
) -> tuple[Mapping[str, str], tuple[str, ...]]:
    """Return the digests for a restart by service, and warnings. `digests`: those that the tags have now. A restart
    upgrades no data: raises ConflictError if a tag such as `latest` has another major version of PostgreSQL."""
    services = {
        name: msgspec.structs.replace(service, image=msgspec.structs.replace(service.image, digest=digests[name]))
        for name, service in spec.services.items()
        if digests.get(name)
    }
    spec, warnings = await deps.data.upgrades.keep_versions(msgspec.structs.replace(spec, services=services))
    for change in await deps.data.upgrades.plan(spec):
        raise ConflictError(
            f"{change.after.spec.image.name} has {change.product} {change.after.major} now, and {change.name} has data "
            f"of version {change.data.major}",
            fix="restart with --same-image; or upgrade the data: write the version into the image's tag, and deploy",
        )
    return {name: service.image.digest for name, service in spec.services.items()}, warnings
