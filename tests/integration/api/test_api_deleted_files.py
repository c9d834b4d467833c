"""When a node's answer about data outside of volumes stops a deploy, against the real API, store and controllers."""

import asyncio
from pathlib import Path

import pytest
from rig.control.control_plane import Answer, ControlPlane, serving

from zlayer.api import deleted_files
from zlayer.errors import NotServedError
from zlayer.link.work import FindDataFiles
from zlayer.model.storage.data_files import DataFiles, DataPath

FILE = """\
version: v1
deployment: shop
services:
  web:
    image: {name: registry.test/web:v1}
    disposable: []
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
    endpoints: [{name: web, protocol: http, host: shop.example.com, port: 80, expose: public}]
environments:
  preview: {host: "*.preview.example.net", allow: 10.0.0.0/8}
"""
NEXT = FILE.replace("web:v1", "web:v2")
GUESTS = DataFiles(paths=(DataPath(path="/app/guests.json", kind="file"),))


def answer_with(api: ControlPlane, result: DataFiles | Exception | None) -> list[FindDataFiles]:
    """`result` None: the node hangs. Returns the list of the calls that it gets."""
    calls: list[FindDataFiles] = []

    async def answer(work: object) -> object:
        if not isinstance(work, FindDataFiles):
            return NotImplemented
        calls.append(work)
        if isinstance(result, Exception):
            raise result
        return result if result is not None else await asyncio.Event().wait()

    api.answer = answer
    return calls


def warnings(answer: Answer) -> str:
    return " ".join(answer.json["warnings"])


@pytest.mark.parametrize("result", [None, NotServedError("older"), DataFiles(is_complete=False)], ids=repr)
async def test_a_node_that_cannot_tell_gives_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, result: DataFiles | Exception | None
) -> None:
    monkeypatch.setattr(deleted_files, "ASK_S", 0.1 if result is None else deleted_files.ASK_S)
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await api.deployed(FILE)
        answer_with(api, result)
        accepted = await api.deploy(NEXT)
        assert (accepted.status, "shop/web may lose" in warnings(accepted)) == (201, True)


async def test_only_a_replacement_asks_a_node_and_a_preview_only_warns(tmp_path: Path) -> None:
    async def deploy_preview(text: str) -> Answer:
        return await api.request("POST", "/api/v1/deployments", {"spec": text, "environment": "preview", "branch": "a"})

    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await api.deployed(FILE)
        name = (await deploy_preview(FILE)).json["name"]
        await api.until(lambda: api.deployments.get(name).status == "ready")
        calls = answer_with(api, GUESTS)
        assert ((await api.deploy(FILE.replace("[]", "[/app/other]"))).status, calls) == (201, [])
        assert (await api.deploy(NEXT)).status == 409
        accepted = await deploy_preview(NEXT)
        assert (accepted.status, "/app/guests.json" in warnings(accepted)) == (201, True)


def answer_unless_given_up(api: ControlPlane) -> None:
    async def answer(work: object) -> object:
        if not isinstance(work, FindDataFiles):
            return NotImplemented
        return DataFiles() if "/app/guests.json" in work.disposable else GUESTS

    api.answer = answer


@pytest.mark.parametrize(
    ("route", "body"),
    [
        ("deployments", {"spec": NEXT}),
        ("deployments/shop/restart", {}),
        ("deployments/shop/services/web/restart", {}),
        ("deployments/shop/services/web/scale", {"replicas": 0}),
        ("deployments/shop/variables", {"values": {"KEY": "new"}, "services": ["web"]}),
    ],
)
async def test_a_request_gives_up_the_paths_that_its_refusal_names(tmp_path: Path, route: str, body: object) -> None:
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        await api.deployed(FILE)
        answer_unless_given_up(api)
        refused = await api.request("POST", f"/api/v1/{route}?delete_files=/app/other", body)
        assert (refused.status, refused.json["files"]) == (409, ["/app/guests.json"])
        assert ("zlayer freeze shop/web" in refused.json["fix"]) == route.endswith("scale")
        assert (await api.request("POST", f"/api/v1/{route}?delete_files=app", body)).status == 400
        accepted = await api.request("POST", f"/api/v1/{route}?delete_files=/a&delete_files=/app/guests.json", body)
        assert accepted.status in (200, 201)


UNGUARDED = FILE.replace("    disposable: []\n", "    env: {KEY: $S:key}\n")
DATABASE = DataPath(path="/app.db", kind="file", has_database=True)
SESSIONS = DataPath(path="/app/sessions", kind="folder")
REPLACING = [
    ("POST", "deployments/shop/restart", {}),
    ("POST", "deployments/shop/services/web/restart", {}),
    ("POST", "deployments/shop/services/web/scale", {"replicas": 0}),
    ("POST", "deployments/shop/variables", {"values": {"LEVEL": "new"}, "services": ["web"]}),
    ("PUT", "secrets/key", {"text": "new"}),
]


async def prepare_files(api: ControlPlane, *paths: DataPath) -> None:
    """Store the secret of UNGUARDED, and let each replica have these files."""

    async def answer(work: object) -> object:
        if not isinstance(work, FindDataFiles):
            return NotImplemented
        return DataFiles(paths=tuple(one for one in paths if one.path not in work.disposable))

    await api.use_newest_edition()
    await api.request("PUT", "/api/v1/secrets/key", {"text": "old", "grant": ["shop"]})
    api.answer = answer


@pytest.mark.parametrize(("method", "route", "body"), REPLACING)
async def test_without_disposable_a_request_warns_of_a_database(
    tmp_path: Path, method: str, route: str, body: object
) -> None:
    async with serving(tmp_path) as api:
        await prepare_files(api, DATABASE, SESSIONS)
        await api.deployed(UNGUARDED)
        accepted = await api.request(method, f"/api/v1/{route}", body)
        assert accepted.status in (200, 201)
        assert ("/app.db" in warnings(accepted), "sessions" in warnings(accepted)) == (True, False)


BUILT = UNGUARDED.replace("registry.test/web", "zlayer.local/shop/web")


async def ship_own_image(api: ControlPlane) -> None:
    accepted = await api.request("POST", "/api/v1/deployments", {"spec": BUILT, "origins": {"guards_databases": True}})
    assert accepted.status == 201, accepted.body
    await api.until(lambda: api.deployments.get("shop").status == "ready")


@pytest.mark.parametrize(
    ("method", "route", "body"), [*REPLACING, ("POST", "deployments", {"spec": BUILT.replace("web:v1", "web:v2")})]
)
async def test_a_new_app_with_a_dockerfile_is_refused_only_for_its_database(
    tmp_path: Path, method: str, route: str, body: object
) -> None:
    async with serving(tmp_path) as api:
        await prepare_files(api, DATABASE, SESSIONS)
        await ship_own_image(api)
        refused = await api.request(method, f"/api/v1/{route}", body)
        assert (refused.status, refused.json["files"]) == (409, ["/app.db"])
        accepted = await api.request(method, f"/api/v1/{route}?delete_files=/app.db", body)
        assert (accepted.status in (200, 201), "/app.db" in warnings(accepted)) == (True, False)
