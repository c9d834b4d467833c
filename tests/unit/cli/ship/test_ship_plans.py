"""The guesses of a first ship fit each other, for any project."""

import json
import random
from pathlib import Path

import pytest
from rig.cli.drawn_projects import Drawn, draw_project
from rig.cli.source_apps import write_app
from rig.seeds import choose_seed

from zlayer.cli.ship.addresses.address_site import ENDPOINT
from zlayer.cli.ship.apps import first_ship
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.model.deployment import Deployment, Service
from zlayer.model.storage.written_data import find_database

HOST = "shop.example.com"
SITE = f"https://{HOST}"
AT_DOMAIN = {"name": "web", "protocol": "https", "host": HOST, "expose": "public"}
# A server with a public address and without a domain gives each path two endpoints
AT_ADDRESS = [{"name": "web", "protocol": "http", "expose": "public"}, AT_DOMAIN | {"name": ENDPOINT}]


@pytest.mark.parametrize("number", range(150))
def test_the_finished_plan_fits_the_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    chance = random.Random(f"{choose_seed()} {number}")
    drawn, endpoints = draw_project(chance), chance.choice([[AT_DOMAIN], AT_ADDRESS])
    print(json.dumps(drawn._asdict(), indent=1))
    monkeypatch.setattr(first_ship, "describe_endpoints", lambda *_: (endpoints, ()))
    file = find_file(write_app(tmp_path / "shop", drawn.files))
    source = read_project(Reading(file=file, dialog=Dialog(yes=True), find_hosts=lambda _: [HOST]))
    print(source.text)
    spec = source.parse()  # the written file is valid
    server = spec.services["api" if "api" in spec.services else "web"]
    check_packages(drawn, source, server)
    check_calls(drawn, spec, server)
    if drawn.shape != "one image":  # the tools of a folder are not searched there
        check_tables(drawn, source, spec)
    assert server.env["FRONTEND_URL"] == SITE
    assert drawn.engine == "sqlite" or not server.volumes


def check_packages(drawn: Drawn, source: Source, server: Service) -> None:
    """The server is started, in an image in which its packages are installed."""
    context = server.image.build.context
    dockerfile = source.files[source.folder / context / "zlayer.Dockerfile"]
    command = json.loads(dockerfile.rpartition("\nCMD ")[2])
    if context == drawn.server:
        assert command in (["npm", "start"], ["npm", "run", "start"], ["node", "index.js"])
        return
    assert drawn.shape == "one image"
    for folder in (name.removesuffix("/package.json") for name in drawn.files if name.endswith("/package.json")):
        is_installed = f"--prefix {folder} install" in drawn.files["package.json"]
        assert is_installed != (f"cd {folder} && npm install" in dockerfile)


def check_calls(drawn: Drawn, spec: Deployment, server: Service) -> None:
    """Each call of the pages reaches its route."""
    base = spec.services["web"].image.build.args[drawn.variable] if drawn.variable else ""
    endpoints = [(service, one) for service in spec.services.values() for one in service.endpoints if HOST in one.hosts]
    for call, route in drawn.calls.items():
        path = (base + call).removeprefix(SITE)
        matching = [pair for pair in endpoints if f"{path}/".startswith(f"{(pair[1].path or '').rstrip('/')}/")]
        service, endpoint = max(matching, key=lambda pair: len(pair[1].path or ""))
        assert (service.name, path.removeprefix(endpoint.path) if endpoint.strip_prefix else path) == (
            server.name,
            route,
        )


def check_tables(drawn: Drawn, source: Source, spec: Deployment) -> None:
    """A schema is pushed only to the database that the app gets."""
    engines = [database.engine for database in map(find_database, spec.services.values()) if database is not None]
    assert engines == ([drawn.engine] if drawn.engine not in ("", "sqlite") else [])
    assert ("drizzle-kit push" in source.text) == (drawn.dialect == drawn.engine != "")
