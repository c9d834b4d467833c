"""Decides the order of a deploy that has a `release`. Pure.

First come the changed services with data that do not use the image of a `release`, then `release`, then all services
and crons that use its image. The order is no part of the spec, so it changes no revision and no container. It delays
only new replicas and scheduled runs, and yields to the file's own `depends`. In addition, each run of a `release` waits
for the databases that are starting.
"""

from collections.abc import Collection, Mapping
from typing import TypeAlias

import msgspec

from zlayer.model.databases.recognition import starts_server
from zlayer.model.deployment import Dependency, ImageSpec, Service
from zlayer.model.storage.written_data import find_database, find_database_mount
from zlayer.model.workload import fingerprint

Order: TypeAlias = Mapping[str, tuple[Dependency, ...]]  # by service: what it waits for beside its `depends`


def find_releases(services: Mapping[str, Service]) -> list[Dependency]:
    """Return the dependency of each service with a `release` on its job."""
    return [
        dependency
        for name, service in sorted(services.items())
        for dependency in service.depends
        if dependency.service == f"{name}-release" and dependency.condition == "completed"
        if dependency.service in services and services[dependency.service].rtype == "job"
    ]


def plan_order(services: Mapping[str, Service], changed_with_data: Collection[str] = ()) -> Order:
    """Return the order. `changed_with_data`: the services with data that the deploy replaces."""
    releases = find_releases(services)
    order: dict[str, tuple[Dependency, ...]] = {}
    for release in releases:
        earlier = find_earlier(release.service, services, order)
        for name, service in services.items():
            is_user = service.rtype != "job" and is_same_image(service.image, services[release.service].image)
            is_written = any(dependency.service == release.service for dependency in service.depends)
            if is_user and not is_written and name not in earlier:
                order[name] = (*order.get(name, ()), release)
    for name in sorted(changed_with_data) if releases else ():
        service, earlier = services[name], find_earlier(name, services, order)
        if any(is_same_image(service.image, services[release.service].image) for release in releases):
            continue
        wait = Dependency(service=name, timeout_s=_longest_start_s(service))
        for job in (release.service for release in releases if release.service not in earlier):
            if all(dependency.service != name for dependency in services[job].depends):
                order[job] = (*order.get(job, ()), wait)
    return order


def list_database_waits(services: Mapping[str, Service], job: str) -> list[Dependency]:
    """Return the databases that should be ready before `job` runs; none unless it is a `release`.

    All databases count, because the address of one may be in a secret or in the image. A database that itself waits for
    the job does not.
    """
    releases = [release.service for release in find_releases(services)]
    if job not in releases:
        return []
    order = dict(plan_order(services))
    waits: list[Dependency] = []
    for release in releases[: releases.index(job) + 1]:  # the waits of the earlier jobs could close a cycle
        waits = [
            Dependency(service=name, condition="ready", timeout_s=_longest_start_s(service), on_timeout="warn")
            for name, service in sorted(services.items())
            if _is_database_of(services[release], service) and release not in find_earlier(name, services, order)
        ]
        order[release] = (*order.get(release, ()), *waits)
    return waits


def find_changed_with_data(
    services: Mapping[str, Service], before: Mapping[str, Service], with_image_volumes: Collection[str]
) -> list[str]:
    """Return the services with data whose containers differ from those in `before`. A new service is not among them: it
    may need the others for its first start."""
    return [
        name
        for name, service in services.items()
        if service.rtype == "service" and (writable_places(service) or name in with_image_volumes)
        if name in before and fingerprint(before[name]) != fingerprint(service)
    ]


def with_order(service: Service, order: Order) -> Service:
    """Return the service with the order in its `depends`."""
    more = order.get(service.name, ())
    return msgspec.structs.replace(service, depends=(*service.depends, *more)) if more else service


def is_same_image(one: ImageSpec, other: ImageSpec) -> bool:
    """Return whether both have the same content. One build gets a name for each of its services."""
    return one.digest == other.digest if one.digest and other.digest else one.name == other.name


def writable_places(service: Service) -> frozenset[str]:
    """Return the names of the volumes, and the paths of the host folders, to which the service can write."""
    return frozenset(
        volume.name or volume.host or "" for volume in service.volumes if not (volume.tmpfs or volume.read_only)
    )


def _is_database_of(job: Service, service: Service) -> bool:
    if (database := find_database(service)) is not None:  # a sidecar may have the image only for its client
        return database.engine == "redis" or find_database_mount(service) is not None or starts_server(service)
    # A server that zlayer does not know, such as ClickHouse, has a volume and needs no other service
    has_data = service.rtype == "service" and bool(writable_places(service))
    is_needed = any(dependency.service == service.name for dependency in job.depends)
    return has_data and is_needed and not service.depends and not is_same_image(service.image, job.image)


def _longest_start_s(service: Service) -> float:
    return max(service.update.healthy_deadline_s, service.health.start_grace_s)


def find_earlier(name: str, services: Mapping[str, Service], order: Order) -> set[str]:
    """Return all services that `name` waits for, also through others."""
    found: set[str] = set()
    pending = [name]
    while pending:
        current = pending.pop()
        written = services[current].depends if current in services else ()
        new = {dependency.service for dependency in (*written, *order.get(current, ()))} - found
        found |= new
        pending += new
    return found
