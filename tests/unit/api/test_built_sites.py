"""Which outputs of a build are published as a static site."""

import pytest

from zlayer.api.built_sites import check_output
from zlayer.api.built_sites_core import find_server_script, list_static_imports
from zlayer.errors import InvalidError
from zlayer.model.deployment import Endpoint

HONO = 'import { Hono } from "hono";'
PAGE = {"index.html": '<script type="module" src="/assets/page.js"></script>', "assets/page.js": "fetch('/api')"}


def check(files: dict[str, str], *, is_first_ship: bool = True) -> str:
    public = Endpoint(name="web", protocol="http", port=80, expose="public")
    return check_output([*files], files.__getitem__, [public], is_first_ship=is_first_ship)


@pytest.mark.parametrize(
    "files", ["index.html assets/index.js server/index.html sw.js", "200.html", "en/index.html de/docs/index.html"]
)
def test_any_page_makes_a_site(files: str) -> None:
    assert check(dict.fromkeys(files.split(), "")) == ""


@pytest.mark.parametrize("bundle", ["server/server.js", "server/entry.mjs", "_worker.js"])
def test_a_bundle_stops_each_ship(bundle: str) -> None:
    with pytest.raises(InvalidError, match="a server"):
        check(PAGE | {bundle: ""}, is_first_ship=False)


def test_a_script_of_a_server_stops_each_ship() -> None:
    with pytest.raises(InvalidError, match=r"api/index\.js, which imports hono.*zlayer ship FOLDER"):
        check(PAGE | {"api/index.js": HONO}, is_first_ship=False)


@pytest.mark.parametrize(
    "rule",
    [
        {"_headers": "/a\n  Basic-Auth: ann:hunter2"},
        {"_redirects": "/* 200! Role=a"},
        {"assets/.htaccess": "Require ip 10"},
    ],
)
def test_a_login_without_effect_stops_each_ship(rule: dict[str, str]) -> None:
    with pytest.raises(InvalidError, match="has no effect here") as refused:
        check(PAGE | rule, is_first_ship=False)
    assert "hunter2" not in str(refused.value)


def test_a_script_that_may_be_a_widget_stops_only_a_first_ship() -> None:
    files = PAGE | {"widget.js": 'import {render} from "preact";'}
    with pytest.raises(InvalidError, match="imports preact"):
        check(files)
    assert "widget.js" in check(files, is_first_ship=False)


def test_an_output_without_a_page_stops_only_a_first_ship() -> None:
    with pytest.raises(InvalidError, match="no HTML page"):
        check({"main.js": ""})
    assert check({"main.js": ""}, is_first_ship=False) == ""


@pytest.mark.parametrize(
    ("script", "imported"),
    [
        ('import{Hono as a}from"hono";import"node:fs"', ["hono", "node:fs"]),
        ("\ufeffimport * as a from '@scope/pkg/sub'\r\nexport {b} from 'b'", ["@scope/pkg/sub", "b"]),
        ('#!/usr/bin/env node\nimport a, {\n  b,\n} from "a"', ["a"]),
        ('var a=(b)=>{return `${{b}.b}}`},c=/["`{]/g,d=1/2;\nimport e from "express"', ["express"]),
        ('import a from "./a.js"; import "/b.js"; import("pg"); require("pg"); import.meta.url', []),
        ('// import a from "a"\n/* import b from "b" */', []),
        ("""const sample = "import a from 'a'", other = `\nimport b from "b" ${`import "c"`}`""", []),
        ('function f() { g(/x/, {import: "a"}) }', []),
    ],
)
def test_only_static_imports_in_code_count(script: str, imported: list[str]) -> None:
    assert [*list_static_imports(script)] == imported


@pytest.mark.parametrize(
    ("files", "is_found"),
    [
        ({"index.html": "<script src=lib/a.js?v=1>"}, False),
        ({"index.html": '<script src="https://cdn.test/base/lib/a.js">'}, False),
        ({"docs/a.html": '<script src="../lib/b.js">', "lib/b.js": 'import("./a.js")'}, False),
        ({"index.html": '<script type="importmap">{"imports": {"hono": "/h.js"}}</script>'}, False),
        ({"index.html": '<script src="/a.js">', "a.js": ""}, True),
        ({"index.html": "", "lib/b.js": 'import "./a.js"'}, True),
        ({"index.html": "", "lib/a.js": 'import a from "https://esm.test/a"'}, False),
    ],
)
def test_a_script_that_a_browser_gets_is_no_code_of_a_server(files: dict[str, str], is_found: bool) -> None:
    site = {"lib/a.js": HONO} | files
    assert find_server_script([*site], site.__getitem__) == (("lib/a.js", "hono") if is_found else None)
