"""Decides which data an update concerns, and what a restart does with a new image. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from zlayer.control.replicas.deploy_order_core import find_releases, writable_places
from zlayer.control.rollout.attempts_core import list_changed
from zlayer.model.deployment import Deployment, Service
from zlayer.model.jobs import has_runs
from zlayer.model.storage.host_folders import saved_volume_names
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.written_data import find_database


class BackupPlan(msgspec.Struct, frozen=True, kw_only=True):
    """What happens before an update."""

    services: tuple[str, ...] = ()  # to back up, the databases first
    warnings: tuple[str, ...] = ()


class RestartPlan(msgspec.Struct, frozen=True, kw_only=True):
    """What a restart does about the images that it takes."""

    digests: dict[str, str]  # by restarted service, and by job that takes the image; empty: the image stays
    releases: tuple[str, ...] = ()  # the jobs that run


def asks_for_backups(spec: Deployment) -> bool:
    """Return whether an update of one of the deployment's services makes backups."""
    return any(service.update.backup for service in spec.services.values()) and treatment_of(spec).is_backed_up


def plan_backups(before: Deployment | None, after: Deployment) -> BackupPlan:
    """Return what to back up before `after` replaces the deployed spec."""
    if before is None or not asks_for_backups(after):
        return BackupPlan()
    updated = [service for service in list_changed(before, after) if service.update.backup]
    if not updated:
        return BackupPlan()
    names, warnings = [], []
    for service in list_data_services(before, updated):
        policy = after.services.get(service.name, service).backup
        if policy is not None and policy.schedule == "never":
            warnings.append(f"{service.name} is not backed up before the update: it has `backup: {{schedule: never}}`")
        elif not saved_volume_names(service):
            warnings.append(f"{service.name} is not backed up before the update: it has no volume that backups contain")
        else:
            names.append(service.name)
    if not list_databases(before):
        others = "another" if names else "a"
        warnings.append(
            f"{after.name} has no database service. If {', '.join(one.name for one in updated)} uses {others} "
            "database elsewhere, back that up yourself"
        )
    return BackupPlan(services=tuple(names), warnings=tuple(warnings))


def list_databases(spec: Deployment) -> list[Service]:
    """Return the database servers. A Redis without a volume is only a cache."""
    databases = filter(None, map(find_database, spec.services.values()))
    found = (one.service for one in databases if one.engine != "redis" or writable_places(one.service))
    return sorted(found, key=lambda service: service.name)


def list_data_services(spec: Deployment, updated: Sequence[Service]) -> list[Service]:
    """Return the services of `spec` whose data the `updated` ones may change: all databases, and then one service for
    each of their own volumes, also of a service that had another name."""
    found = list_databases(spec)
    names = {service.name for service in updated}
    own = _list_places([*updated, *(service for service in spec.services.values() if service.name in names)])
    for service in sorted(spec.services.values(), key=lambda one: (has_runs(one), one.name not in names, one.name)):
        if saved_volume_names(service) and (writable_places(service) & own) - _list_places(found):
            found.append(service)
    return found


def plan_restart(spec: Deployment, names: Collection[str], digests: Mapping[str, str]) -> RestartPlan:
    """Return the plan for a restart of these services. `digests`: those that their tags have now."""
    services = spec.services
    tags = {services[name].image.name: digests[name] for name in names if digests.get(name)}
    moved = {
        services[name].image.name for name in names if digests.get(name, "") not in ("", services[name].image.digest)
    }
    jobs = (services[release.service] for release in find_releases(services))
    releases = [job for job in jobs if job.image.name in moved]
    migrated = {one.image.name for one in services.values() if one.update.backup or one in releases} & moved
    taken = {name: digests.get(name, "") for name in names}
    for name, service in services.items():
        image = service.image
        is_behind = image.name in migrated and image.digest != tags[image.name]
        if name not in taken and image.name in tags and (has_runs(service) or is_behind):
            taken[name] = tags[image.name]
    return RestartPlan(digests=taken, releases=tuple(job.name for job in releases))


def with_digests(spec: Deployment, digests: Mapping[str, str]) -> Deployment:
    """Return the spec in which the services have these digests, unless they are empty."""
    replace = msgspec.structs.replace
    services = {
        name: replace(service, image=replace(service.image, digest=digests.get(name) or service.image.digest))
        for name, service in spec.services.items()
    }
    return replace(spec, services=services)


def _list_places(services: Iterable[Service]) -> set[str]:
    return {place for service in services for place in writable_places(service)}
