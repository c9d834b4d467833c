"""What a new spec loses or exposes, and which of that needs a confirmation."""

import pytest

from zlayer.api.routes.losses import require_confirmation
from zlayer.config import SpecLimits
from zlayer.control.admission.losses_core import find_spec_losses
from zlayer.errors import LossNotConfirmedError, UpgradeNotConfirmedError
from zlayer.model.deployment import Deployment
from zlayer.model.plan import Loss
from zlayer.spec import parse

DB = "db: {postgres: 17}"
LONG = "db: {image: {name: 'postgres:17'}, volumes: [{name: data, target: /var/lib/postgresql/data}]}"
APP = "{image: {name: app}, volumes: [{name: %s, target: /data}]}"


def shop(services: str) -> Deployment:
    text = f"{{version: v1, deployment: shop, services: {{web: {{image: {{name: web}}}}, {services}}}}}"
    return parse(text, source="shop.yaml", limits=SpecLimits()).require()


def refused(before: str, after: str, stored: str) -> list[Loss]:
    return [loss for loss in find_spec_losses(shop(before), shop(after), stored.split()) if loss.confirmed_by]


@pytest.mark.parametrize(
    ("before", "after", "stored"),
    [
        (DB, "database: {postgres: 17}", "db"),
        (DB, "database: {postgres: 18}", "db"),
        ("db: {redis: 7}", "cache: {redis: 7}", "db"),
        (LONG, DB, "data"),
        (LONG, "db: {image: {name: 'postgres:17'}}", "data"),
        ("db: {image: {name: 'postgres:17'}}", "database: {image: {name: 'postgres:17'}}", "@db"),
        (f"app: {APP % 'one'}", f"app: {APP % 'two'}", "one"),
        (LONG, f"{LONG}, {LONG.replace('db:', 'copy:')}", "data"),
        (LONG, LONG.replace("volumes", "env: {PGDATA: /var/lib/postgresql/data/pgdata}, volumes"), "data"),
        (LONG, LONG.replace("postgresql/data", "postgresql"), "data"),
        (f"app: {APP % 'one'}", f"app: {APP % 'one'}".replace("/data", "/srv"), "one"),
        (f"app: {APP % 'one'}, b: {APP % 'two'}", f"app: {APP % 'two'}, b: {APP % 'one'}", "one"),
        (f"app: {APP % 'one'}".replace("name: one", "host: /srv/up"), f"app: {APP % 'one'}", ""),
    ],
)
def test_an_empty_start_in_the_place_of_data_needs_a_confirmation(before: str, after: str, stored: str) -> None:
    assert [loss.confirmed_by for loss in refused(before, after, stored)] == ["accepts_losses"]


@pytest.mark.parametrize(
    ("before", "after", "stored"),
    [
        (DB, "", "db"),
        (LONG, LONG.replace("volumes", "env: {PGDATA: /var/lib/postgresql/data}, volumes"), "data"),
        (LONG, LONG.replace("postgresql/data", "postgresql").replace(":17", ":18"), "data"),
        (
            LONG,
            LONG + ", " + LONG.replace("db:", "tool:").replace("volumes", "command: {args: [sleep]}, volumes"),
            "data",
        ),
        (f"app: {APP % 'one'}", f"app: {APP % 'one'}".replace("/data}]", "/srv}], env: {DIR: /srv}"), "one"),
        (DB, "database: {postgres: 17}", ""),
        (DB, "database: {postgres: 17}", "db database"),
        (DB, f"{DB}, other: {{postgres: 17}}", "db"),
        ("db: {redis: 7}", f"app: {APP % 'one'}", "db"),
        (f"app: {APP % 'one'}", "app: {image: {name: app}}", "one"),
    ],
)
def test_harmless_edits_need_no_confirmation(before: str, after: str, stored: str) -> None:
    assert refused(before, after, stored) == []


def test_the_line_of_the_fix_keeps_the_data() -> None:
    (loss,) = refused(DB, "database: {postgres: 17}", "db")
    kept = f"database: {{postgres: 17, {loss.fix.split('`')[1]}}}"
    assert refused(DB, kept, "db") == []
    assert [volume.name for volume in shop(kept).services["database"].volumes] == ["db"]


def test_a_database_that_becomes_public_is_named_once() -> None:
    public = shop("db: {postgres: 17, endpoints: [{name: sql, protocol: tcp, port: 5432, expose: public}]}")
    assert [(loss.name, loss.confirmed_by) for loss in find_spec_losses(shop(DB), public, ["db"])] == [("db", "")]
    assert find_spec_losses(public, public, ["db"]) == ()


def test_upgrades_data_confirms_only_upgrades() -> None:
    upgrade = Loss(kind="volume", name="db", what="upgrade", confirmed_by="upgrades_data")
    both = [upgrade, *refused(LONG, DB, "data")]
    with pytest.raises(UpgradeNotConfirmedError):
        require_confirmation([upgrade], accepts_losses=False, upgrades_data=False, is_undo=False)
    with pytest.raises(LossNotConfirmedError, match="would start empty"):
        require_confirmation(both, accepts_losses=False, upgrades_data=True, is_undo=False)
    require_confirmation([upgrade], accepts_losses=False, upgrades_data=True, is_undo=False)
    require_confirmation(both, accepts_losses=True, upgrades_data=False, is_undo=False)


@pytest.mark.parametrize(("after", "engine", "count"), [(DB, "postgres", 1), (DB, "redis", 0), (LONG, "postgres", 0)])
def test_a_database_does_not_start_empty_beside_the_data_of_a_deleted_deployment(after, engine, count) -> None:
    assert len(find_spec_losses(None, shop(after), ["data"], {"data": engine})) == count
