"""The apps that histories of recoveries deploy: a database, and any of the services in `PARTS`."""

import functools

from histories.recovery.machine import FILES, HOST_FOLDER, PGDATA, WRITERS
from histories.recovery.site import Site
from histories.rules import ViolationError
from histories.simulated_server import SERVER
from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment
from zlayer.spec import parse

EVERY_S = 10.0
PARTS = (WRITERS, ("report",), ("uploads",))  # two writers of one volume, a job's volume, a bind mount
WHOLE_APP = tuple(name for part in PARTS for name in part)
_FIELDS = {
    "report": "rtype: job\n    job: {on_deploy: register}\n    volumes: [{name: reports, target: /reports}]",
    "uploads": f"update: {{min_healthy_time: 0s}}\n    volumes: [{{host: {HOST_FOLDER}, target: /uploads}}]",
}
_WRITER_FIELDS = "update: {min_healthy_time: 0s}\n    volumes: [{name: media, target: /media}]"


@functools.cache
def shop(service: str, image: str, more: str, *, is_continuous: bool, app: tuple[str, ...] = ()) -> Deployment:
    """Return the deployment whose database is called `service`. `more`: a further field of the database."""
    continuous = f", continuous: {{every: {EVERY_S:.0f}s, keep: 1d}}" if is_continuous else ""
    text = f"""\
version: v1
deployment: shop
services:
  {service}:
    image: {{name: "{image}"}}
    endpoints: [{{name: sql, protocol: tcp, port: 5432}}]
    env: {{POSTGRES_PASSWORD: word}}
    volumes: [{{name: data, target: {PGDATA}}}]
    update: {{min_healthy_time: 0s}}
    backup: {{keep: {{daily: 1, weekly: 0, monthly: 0}}, proof: {{every: never}}{continuous}}}
    {more}
"""
    for name in app:
        text += f"""\
  {name}:
    image: {{name: "app:1"}}
    {_FIELDS.get(name, _WRITER_FIELDS)}
    placement: {{nodes: [{SERVER}]}}
    backup: {{keep: {{daily: 100}}, proof: {{every: never}}}}
"""
    return parse(text, source="shop.yaml", limits=SpecLimits()).require()


def read_spec(site: Site) -> Deployment:
    if (deployed := site.control.admission.find_record("shop")) is None:
        raise ViolationError("the deployment is missing")
    return deployed.spec


def find_database(site: Site) -> str:
    """Return the present name of the database's service."""
    return next(name for name in read_spec(site).services if name not in FILES)


def read_files(site: Site) -> dict[tuple[str, ...], set[int]]:
    """Return the files of each volume and bind mount, besides the database's, on which anything has run."""
    folders = {key: site.machine.folders.get((key, "")) for key in FILES.values()}
    return {key: set(folder.rows) for key, folder in folders.items() if folder is not None and folder.system_id}
