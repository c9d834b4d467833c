"""How the backup of one service is fitted to another one."""

import pytest

from zlayer.config import SpecLimits
from zlayer.data.backups.other_source_core import check_receiver, find_source_login, fit_backup, has_same_login
from zlayer.errors import ForbiddenError, InvalidError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.storage.data import DataBackup, DataPart, SourceLogin
from zlayer.spec import parse


def service(fields: str, deployment: str = "shop") -> Service:
    text = f"{{version: v1, deployment: {deployment}, services: {{db: {{{fields}}}}}}}"
    return parse(text, source="shop.yaml", limits=SpecLimits()).require().services["db"]


def backup(method: str, **tables: int) -> DataBackup:
    parts = tuple(DataPart(name=name, file=name, tables=count) for name, count in tables.items())
    return DataBackup(id="a", deployment="shop", service="db", method=method, made_at=0.0, parts=parts)


def test_volumes_are_paired_by_their_path_before_their_name() -> None:
    old = service("image: {name: a}, volumes: [{name: a, target: /a}, {name: b, target: /b}, {name: c, target: /c}]")
    new = service("image: {name: a}, volumes: [{name: b, target: /a}, {name: c, target: /other}]")
    fitted = fit_backup(backup("files", a=0, b=0, c=0), old, new)
    assert [(part.file, part.name) for part in fitted.parts] == [("a", "b"), ("c", "c")]


def test_a_volume_that_both_services_write_gets_its_own_files() -> None:
    old = service("image: {name: a}, volumes: [{name: a, target: /a}, {name: b, target: /b}]")
    new = service("image: {name: a}, volumes: [{name: b, target: /a}]")
    fitted = fit_backup(backup("files", a=0, b=0), old, new, is_same_deployment=True)
    assert [(part.file, part.name) for part in fitted.parts] == [("b", "b")]


def test_a_dump_is_refused_by_another_kind_of_server() -> None:
    with pytest.raises(InvalidError, match="no such server"):
        fit_backup(backup("postgres"), service("postgres: 17"), service("mysql: 8.4"))


def test_the_login_of_the_source_follows_from_its_variables_or_its_tables() -> None:
    dump = backup("postgres", postgres=0, shop=3)
    assert find_source_login(dump, service("postgres: 17")) == SourceLogin(user="shop", database="shop")
    hidden = service("image: {name: postgres}, env: {POSTGRES_USER: '$S:user'}")
    assert find_source_login(dump, hidden) == SourceLogin(user="", database="shop")
    assert not has_same_login(service("postgres: 17"), service("postgres: 17", "blog"))


def test_a_preview_gets_no_data_past_its_masking() -> None:
    check_receiver(Deployment(name="shop-staging", base="shop", environment="staging"))
    with pytest.raises(ForbiddenError):
        check_receiver(Deployment(name="shop-preview-a", base="shop", environment="preview", branch="a"))
