"""The differences that `plan` and `rollout history` show."""

from pathlib import Path

import msgspec

from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment
from zlayer.spec import differences, parse

FULL = (Path(__file__).parents[3] / "examples" / "full-service.yaml").read_text()

SHOP = """\
version: v1
deployment: shop
services:
  web:
    image: {name: "web:1"}
    env: {LEVEL: info, DB_PASSWORD: hunter2, TOKEN: $S:token}
    files: [{target: /etc/key, content: hunter2}]
    endpoints: [{name: http, protocol: http, port: 80}]
"""


def read(text: str) -> Deployment:
    return parse(text, source="shop.yaml", limits=SpecLimits()).require()


def told(before: str | None, after: str) -> list[tuple[str, str, str, str]]:
    found = differences(read(before) if before else None, read(after))
    return [(one.kind, one.field.removeprefix("services."), one.before, one.after) for one in found]


def test_equal_files_have_no_differences() -> None:
    assert differences(read(FULL), read(FULL)) == ()


def test_a_change_names_its_field_and_both_values() -> None:
    assert told(SHOP, SHOP.replace("web:1", "web:2").replace("info", "debug")) == [
        ("change", "web.image.name", "web:1", "web:2"),
        ("change", "web.env.LEVEL", "info", "debug"),
    ]


def test_a_new_endpoint_is_shown_without_its_defaults() -> None:
    more = SHOP.replace("port: 80}", "port: 80}, {name: admin, protocol: http, port: 81, path: /a}")
    assert told(SHOP, more) == [
        ("add", "web.endpoints[admin].protocol", "", "http"),
        ("add", "web.endpoints[admin].port", "", "81"),
        ("add", "web.endpoints[admin].path", "", "/a"),
    ]
    assert {one[:2] for one in told(more, SHOP)} == {("remove", field) for _, field, *_ in told(SHOP, more)}


def test_a_new_service_is_shown_as_in_its_file() -> None:
    found = told(None, SHOP)
    assert found[0] == ("add", "web", "", "")
    assert {field for _, field, *_ in found} >= {"web.image.name", "web.endpoints[http].port", "web.env.LEVEL"}
    assert len(found) <= 12, found
    assert told(SHOP, SHOP.replace("  web:", "  api:"))[-1] == ("remove", "web", "", "")


def test_passwords_are_hidden() -> None:
    changed = SHOP.replace("hunter2", "hunter3")
    shown = str(told(None, SHOP) + told(SHOP, changed))
    assert "hunter" not in shown
    assert [field for _, field, *_ in told(SHOP, changed)] == ["web.env.DB_PASSWORD", "web.files[/etc/key].content"]
    assert ("add", "web.env.TOKEN", "", "$S:token") in told(None, SHOP)  # a secret's name is not secret


def test_changes_without_a_field_are_shown() -> None:
    shop = read(SHOP)
    web = msgspec.structs.replace(shop.services["web"], secrets={"token": 1})
    image = msgspec.structs.replace(web.image, digest="sha256:b")
    later = msgspec.structs.replace(web, image=image, restarts=1, secrets={"token": 2, "other": 1})
    before, after = (msgspec.structs.replace(shop, services={"web": one}) for one in (web, later))
    assert [(one.field, one.after) for one in differences(before, after)] == [
        ("services.web.image", "sha256:b"),
        ("services.web.secrets.token", "version 2"),
        ("services.web.restarts", "1"),
    ]


def test_an_asynchronous_standby_is_listed_as_such() -> None:
    database = SHOP + "  db: {postgres: 17, standby: {synchronous: false}}\n"
    synchronous = database.replace("synchronous: false", "")
    assert ("add", "db.standby.synchronous", "", "false") in told(SHOP, database)
    assert told(database, synchronous) == [("change", "db.standby.synchronous", "false", "true")]
