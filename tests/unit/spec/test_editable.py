"""An edit of the editor's text has the effect of the same edit in the author's file."""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml
from rig.seeds import choose_seed

from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment
from zlayer.spec import dump_editable, parse
from zlayer.spec.expand import editable

EXAMPLES = Path(__file__).parents[3] / "examples"
File = dict[str, Any]
SHOP = """\
version: v1
deployment: shop
services:
  web:
    image: {name: "app:1"}
    env: {DATABASE_URL: "${URL:db}?sslmode=disable", KEY: "$R:key", ASYNC: "${URL:db:postgresql+asyncpg}"}
    endpoints:
      - {name: web, protocol: http, port: 80, expose: public}
    release: [migrate]
  db: {postgres: 15}
"""


def read(file: File | str) -> Deployment | None:
    return parse(file if isinstance(file, str) else yaml.safe_dump(file), source="", limits=SpecLimits()).deployment


def write(file: File | str, *, has_short_forms: bool = True) -> str:
    deployment = read(file)
    assert deployment is not None, file
    return dump_editable(deployment, has_short_forms=has_short_forms)


def make_file(chance: random.Random) -> File:
    """Return a file without a value that equals the derived one."""
    endpoint = {"name": "web", "protocol": "http", "port": 8000, "expose": "public"}
    if chance.random() < 0.4:
        endpoint |= {"protocol": "https", "host": "old.example.com"}
    web: File = {"image": {"name": "app:1"}, "endpoints": [endpoint], "env": {"MODE": "fast"}}
    options = {
        "release": ["migrate"],
        "volumes": [{"name": "files", "target": "/files"}],
        "health": {"interval": "3s"},
        "resources": {"memory": "256Mi"},
        "stop": {"grace": "7s"},
    }
    web |= {key: value for key, value in options.items() if chance.random() < 0.4}
    engine, version = chance.choice([("postgres", 15), ("postgres", 18), ("mysql", "8.4"), ("redis", 7)])
    web["env"]["URL"] = chance.choice(["${URL:db}", "${URL:db:other}?a=1", "${URL:db.password}", "$R:key"])
    database = {engine: version, **chance.choice([{}, {"resources": {"memory": "1Gi"}}, {"env": {"TZ": "UTC"}}])}
    return {"version": "v1", "deployment": "shop", "services": {"web": web, "db": database}}


def upgrade_database(services: File) -> None:
    engine = next(key for key in ("postgres", "mysql", "redis") if key in services["db"])
    services["db"][engine] = 19


EDITS: tuple[Callable[[File], object], ...] = (
    lambda services: services["web"]["endpoints"][0].update(protocol="https", host="shop.example.com"),
    lambda services: services["web"]["endpoints"][0].update(protocol="http"),
    lambda services: services["web"]["endpoints"][0].update(port=3000),
    lambda services: services["web"]["image"].update(name="app:2"),
    lambda services: services["web"]["env"].update(MODE="slow"),
    lambda services: services["web"]["env"].pop("URL", None),
    lambda services: services["web"].update(volumes=[{"name": "data", "target": "/data"}]),
    lambda services: services["web"].pop("volumes", None),
    lambda services: services["web"].pop("release", None),
    lambda services: services["web"].update(resources={"memory": "2Gi"}),
    lambda services: services["db"].update(env={"POSTGRES_PASSWORD": "$S:other", "POSTGRES_USER": "ann"}),
    upgrade_database,
)


@pytest.mark.parametrize("number", range(15))
def test_the_same_edits_give_the_same_deployment(number: int) -> None:
    chance = random.Random(choose_seed() + number)
    own = make_file(chance)
    shown = yaml.safe_load(write(own))
    for edit in chance.sample(EDITS, 5):
        edit(own["services"])
        edit(shown["services"])
        assert read(shown) == read(own)


def test_the_editor_shows_what_the_author_wrote() -> None:
    assert yaml.safe_load(write(SHOP)) == yaml.safe_load(SHOP)


def test_short_forms_are_restored_only_on_request() -> None:
    services = yaml.safe_load(write(SHOP, has_short_forms=False))["services"]
    assert ("postgres" in services["db"], "web-release" in services, "health" in services["web"]) == (
        False,
        True,
        False,
    )


def test_a_database_with_other_values_gets_no_database_line() -> None:
    database = {"image": {"name": "postgres:17"}, "env": {"POSTGRES_PASSWORD": "$S:db"}}
    file = {"version": "v1", "deployment": "shop", "services": {"db": database}}
    assert yaml.safe_load(write(file)) == file


@pytest.mark.parametrize("has_short_forms", [False, True])
@pytest.mark.parametrize("name", ["simple", "full-service", "tcp-udp"])
def test_the_unchanged_text_is_the_same_deployment(name: str, has_short_forms: bool) -> None:
    text = (EXAMPLES / f"{name}.yaml").read_text()
    assert read(write(text, has_short_forms=has_short_forms)) == read(text)


def test_more_services_need_no_more_parses(monkeypatch: pytest.MonkeyPatch) -> None:
    def count_parses(services: int) -> int:
        calls = []
        monkeypatch.setattr(editable, "parse", lambda text, **more: calls.append(text) or parse(text, **more))
        web = {"image": {"name": "app:1"}, "endpoints": [{"name": "web", "protocol": "http", "port": 80}]}
        write({"version": "v1", "deployment": "shop", "services": {f"web{n}": dict(web) for n in range(services)}})
        return len(calls)

    assert count_parses(6) == count_parses(2)
