"""Decides whether a service is a database server, and where its data is. Pure.

A deploy stores what only the image or the volume's files reveal as `Service.data_place`.
"""

import re
from collections.abc import Collection
from pathlib import PurePosixPath

import msgspec

from zlayer.model.databases import ENGINES, MARKERS
from zlayer.model.deployment import DataPlace, Deployment, Engine, Service, Volume
from zlayer.model.image import ImageConfig

# The programs that a command starts. In any other position, `redis-server` may be the name of a host
_PROGRAM = re.compile(r"(?:^|[;&\n]|(?:exec|-c|--|entrypoint(?:\.sh)?) )(?= {0,40}(?:/[\w/.-]*/)?([\w-]+)(?!\S))")
_SERVER_COMMANDS = ("postgres", "mysqld", "mariadbd", "mongod", "docker-entrypoint.sh")


def find_place(service: Service, image: ImageConfig | None = None) -> DataPlace:
    """Return the engine and the data folder of a service, also of a copy or a job."""
    if service.data_place is not None:
        return service.data_place
    named, folder = find_image(service.image.name)
    env = {**(image.env if image else {}), **service.env}
    if find_mount(service, env.get("PGDATA", "")):
        return DataPlace("postgres", env["PGDATA"], "file" if "PGDATA" in service.env else "image")
    words = service.command.words
    if image is not None and service.command.entrypoint is None:
        words = (*image.entrypoint, *(words or image.cmd))
    programs, targets = set(_PROGRAM.findall(" ".join(words))), [one.target for one in _writable(service)]
    may_be_app = image is not None or any(endpoint.is_http for endpoint in service.endpoints)
    for engine, traits in ENGINES.items():
        is_started = engine == named or not programs.isdisjoint(traits.servers)
        inner = [target for target in targets if PurePosixPath(target).is_relative_to(traits.folder)]
        if traits.marker and inner:
            has_variable = not env.keys().isdisjoint((*traits.accounts, *(one for _, one in traits.versions.values())))
            has_port = any(endpoint.port == traits.port for endpoint in service.endpoints)
            if traits.owns_folder or is_started or has_variable or has_port or not may_be_app:
                return DataPlace(engine, min(inner, key=lambda target: (not target.endswith("data"), target)))
        elif not traits.marker and find_mount(service, traits.folder):  # many programs have the folder of Redis
            entrypoint = " ".join(service.command.entrypoint or ())
            is_official = _name_of(service.image.name)[-1] == engine or traits.servers[0] in entrypoint
            if is_official or is_started:
                return DataPlace(engine, traits.folder, "file" if is_official else "image")
    return DataPlace(named, folder, "image")


def find_engine(service: Service, files: Collection[str]) -> Engine | None:
    """Return the engine of a service that has run. `files`: names in its volumes, which outrank its definition."""
    engine = find_place(service).engine
    unmarked = engine if engine and not ENGINES[engine].marker else find_image(service.image.name)[0]
    return next((MARKERS[file] for file in MARKERS if file in files), unmarked)


def find_image(image: str) -> tuple[Engine | None, str]:
    """Return the engine of a well-known image, and its entry in `Traits.images`."""
    names = ("/".join(_name_of(image)[-count:]) for count in (2, 1))
    found = ((engine, one.images[name]) for name in names for engine, one in ENGINES.items() if name in one.images)
    return next(found, (None, ""))


def starts_server(service: Service) -> bool:
    """Return whether a service with the image of a database runs its server. Others use that image for its client."""
    program = next(iter(service.command.words), "-")
    return program.startswith("-") or PurePosixPath(program).name in _SERVER_COMMANDS


def find_mount(service: Service, folder: str) -> Volume | None:
    """Return the innermost writable and lasting mount that contains a folder."""
    outer = (volume for volume in _writable(service) if folder and PurePosixPath(folder).is_relative_to(volume.target))
    return max(outer, key=lambda volume: len(volume.target), default=None)


def with_places_of(spec: Deployment, later: Deployment) -> Deployment:
    """Return an earlier revision with the databases that were only recognized in a later one."""
    services = dict(spec.services)
    for name, known in later.services.items():
        place, own = known.data_place, services.get(name)
        if place is not None and place.engine and own is not None and not find_mount(own, find_place(own).folder):
            services[name] = msgspec.structs.replace(own, data_place=place) if find_mount(own, place.folder) else own
    return msgspec.structs.replace(spec, services=services)


def _writable(service: Service) -> list[Volume]:
    return [volume for volume in service.volumes if not (volume.read_only or volume.tmpfs)]


def _name_of(image: str) -> list[str]:
    *owners, last = image.partition("@")[0].split("/")
    return [*owners, last.partition(":")[0]]
