"""Which volumes a new preview gets, and why the others start empty."""

import json

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.data.databases.seeds_core import (
    Recipe,
    choose_node,
    define_server,
    estimate_bytes,
    find_recipes,
    plan_copies,
    warn_of_earlier_data,
)
from zlayer.errors import ConflictError
from zlayer.model.node import NodeRecord
from zlayer.model.storage.data import DataBackup, DataPart
from zlayer.model.storage.roles import role_of
from zlayer.spec import parse

UNCONNECTED_JOB = {"rtype": "job", "image": {"name": "a:1"}, "job": {"on_deploy": "register"}}
METHODS = {"db": "postgres", "cache": "redis", "blog": "mysql", "web": "files"}


def mounting(*names):
    return {"image": {"name": "a:1"}, "volumes": [{"name": name, "target": f"/{name}"} for name in names]}


def shop(prepare="none", branch="", **changed):
    services = {
        "db": {"postgres": 17},
        "cache": {"redis": 7},
        "blog": {"mysql": "8.4"},
        "agent": mounting("uploads", "db"),  # it has no backup
        "web": mounting("uploads"),
        "mask": {**UNCONNECTED_JOB, "depends": [{"service": "db"}]},
    }
    preview = {"data": "production", "prepare": prepare, "allow": ["10.0.0.0/8"]}
    file = {"version": "v1", "deployment": "shop", "services": services | changed, "environments": {"preview": preview}}
    target = {"environment": "preview", "branch": branch} if branch else {}
    return parse(json.dumps(file), source="f", limits=SpecLimits(), **target).require()


def backup_of(service, method):
    volumes = ("uploads", "db") if service in ("web", "agent") else (service,)
    parts = tuple(DataPart(name=name, file=name, read_bytes=100) for name in volumes)
    return DataBackup(id="1", deployment="shop", service=service, method=method, made_at=1.0, parts=parts)


def plan(prepare="none", methods=METHODS, **changed):
    source = shop(prepare)
    backups = {name: [backup_of(name, methods[name])] if methods.get(name) else [] for name in source.services}
    copies, empty = plan_copies(shop(prepare, "a", **changed), source, find_recipes("shop", {"shop": source}), backups)
    return {key[1]: copy.recipe.service.name for copy in copies for key in copy.volumes}, {
        key[1]: why for key, why in empty.items()
    }


def test_without_a_job_all_is_copied_that_has_no_passwords() -> None:
    copied, empty = plan(new=mounting("notes"))
    assert copied == {"db": "db", "cache": "cache", "uploads": "web"}
    assert "has its passwords" in empty.pop("blog")
    assert empty == {"notes": "shop has no such volume"}


def test_with_a_job_only_what_it_masks_is_copied() -> None:
    copied, empty = plan("mask")
    assert copied == {"db": "db"}
    assert empty == dict.fromkeys(("cache", "blog", "uploads"), "the job mask masks only db")


@pytest.mark.parametrize(("methods", "changed"), [({"db": "files"}, {}), ({}, {"db": mounting("db")})])
def test_the_files_of_postgres_are_not_copied_from_the_backup_of_another_service(methods, changed) -> None:
    copied, empty = plan(methods=METHODS | {"agent": "files"} | methods, **changed)
    assert "db" not in copied
    assert "shop/db" in empty["db"]


def test_a_server_with_another_pgdata_gets_its_dump_or_starts_empty() -> None:
    db = mounting("db") | {"env": {"PGDATA": "/db/pg", "POSTGRES_PASSWORD": "$R:db"}}
    source, preview = shop(db=db), shop(branch="a", db=db)
    recipes, none = find_recipes("shop", {"shop": source}), {name: [] for name in source.services}
    [copy], _ = plan_copies(preview, source, recipes, none | {"db": [backup_of("db", "postgres")]})
    assert "zlayer backup create shop/db" in plan_copies(preview, source, recipes, none)[1][next(iter(copy.volumes))]


def load(prepare="mask", job=None, databases=("postgres", "shop", "shop_restored", "stats 1"), **server):
    """Return the parts of the dump that a seed is made of."""
    changed = {
        "db": {"postgres": 17, **server},
        "mask": {**UNCONNECTED_JOB, "depends": [{"service": "db"}], **(job or {})},
    }
    source = shop(prepare, **changed)
    dumps = (DataPart(name=name, file=f"{number}.dump") for number, name in enumerate(databases))
    backup = msgspec.structs.replace(
        backup_of("db", "postgres"), parts=(DataPart(name="roles", file="globals.sql"), *dumps)
    )
    backups = {name: [] for name in source.services} | {"db": [backup]}
    [copy], _ = plan_copies(shop(prepare, "a", **changed), source, find_recipes("shop", {"shop": source}), backups)
    return [part.name for part in copy.backup.parts]


@pytest.mark.parametrize(
    ("job", "server", "expected"),
    [
        ({"env": {"URL": "${URL:db}"}}, {}, ["shop"]),
        ({"env": {"URL": "${URL:db}?sslmode=disable"}}, {"env": {"POSTGRES_DB": "postgres"}}, ["postgres"]),
        ({"env": {"URL": "${URL:db}", "STATS": "jdbc:postgresql://db:5432/stats%201"}}, {}, ["shop", "stats 1"]),
        ({"env": {"URL": "${URL:db}", "OTHER": "postgres://a:b@db.example/postgres"}}, {}, ["shop"]),
        ({"command": {"args": ["sh", "-c", "psql 'postgresql://db.shop/postgres' -f mask.sql"]}}, {}, ["postgres"]),
        ({"env": {"PGDATABASE": "stats 1"}}, {}, ["stats 1"]),
        ({}, {}, ["shop"]),
        ({"env": {"PGDATABASE": "$S:name"}}, {}, []),
    ],
)
def test_a_masked_seed_has_only_the_databases_that_the_job_names(job, server, expected) -> None:
    assert load(job=job, **server) == ["roles", *expected]


def test_a_database_whose_name_is_a_secret_is_loaded_if_it_is_the_only_one() -> None:
    assert load(databases=("books",), env={"POSTGRES_DB": "$S:name"}) == ["roles", "books"]
    assert load(databases=("postgres", "postgres_restored"), env={"POSTGRES_DB": "$S:name"}) == ["roles"]


def test_a_seed_without_a_job_has_all_databases() -> None:
    assert load("none") == ["roles", "postgres", "shop", "shop_restored", "stats 1"]


def test_a_job_that_does_not_know_the_database_is_no_mask() -> None:
    with pytest.raises(ConflictError, match="no job mask that depends on"):
        find_recipes("shop", {"shop": shop("mask", mask=UNCONNECTED_JOB)})


def test_a_new_mask_names_the_previews_that_keep_their_data() -> None:
    preview = msgspec.structs.replace(shop("mask", "a"), data_from="production")
    deployed = {"shop": shop("mask"), preview.key: preview}
    corrected = shop("mask", mask={**UNCONNECTED_JOB, "command": {"args": ["mask-all"]}})
    assert warn_of_earlier_data(shop("mask", web=mounting("other")), deployed) == ()
    assert warn_of_earlier_data(corrected, {"shop": shop("mask")}) == ()
    assert warn_of_earlier_data(corrected, deployed)[0].endswith("zlayer down shop-preview-a")
    assert warn_of_earlier_data(shop("mask"), deployed | {"shop": shop("none")})


def test_only_postgres_is_refused_without_a_backup() -> None:
    assert plan(methods={"db": "postgres"})[1]["cache"] == "it has no backup: zlayer backup create shop/cache"
    with pytest.raises(ConflictError, match="zlayer backup create shop/db"):
        plan(methods={})


def test_a_seed_is_made_on_a_node_that_its_service_may_use() -> None:
    service = shop(db={"postgres": 17, "placement": {"nodes": ["b", "c"]}}).services["db"]
    sizes = {"version": "0", "cpu_millicores": 1, "memory_bytes": 1}
    nodes = [NodeRecord(id=name, name=name, is_drained=name == "b", **sizes) for name in "abc"]
    assert choose_node(service, nodes, ("b", "a")) == "c"
    with pytest.raises(ConflictError):
        choose_node(service, nodes[:2], ("b", "a"))


def test_a_seed_of_a_dump_takes_the_space_of_two_servers() -> None:
    recipe, backup = find_recipes("shop", {"shop": shop()})[0], backup_of("db", "postgres")
    assert estimate_bytes(recipe, backup) == 4 * backup.read_bytes


def test_the_server_of_a_seed_is_temporary_and_a_branch_is_a_preview() -> None:
    recipe = Recipe(base="shop", source="shop", service=shop().services["db"], job=None)
    assert role_of(define_server("seed", recipe, "word", ())) == "temporary"
    assert role_of(shop(branch="new-cart")) == "preview"
