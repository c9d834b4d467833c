"""What callers learn about the data of previews, and which login those keep."""

from rig.api.remote import reached
from rig.control.control_plane import serving

from zlayer.data.databases.seed_making import SeedMaking
from zlayer.errors import ConflictError
from zlayer.model.storage.data import DataBackup, DataPart

PATH = "/api/v1/deployments"
LOGIN = "data: production, prepare: none, allow: 10.0.0.0/8"
WEB = "web: {image: {name: registry.test/web:v1}, volumes: [{name: uploads, target: /uploads}]}"
MASKED = """db: {postgres: 17, image: {name: registry.test/web:v1}},
  mask: {rtype: job, job: {on_deploy: register}, image: {name: registry.test/web:v1}, depends: [{service: db}]}"""


def body(services, policy, branch=""):
    spec = f"version: v1\ndeployment: shop\nservices: {{{services}}}\nenvironments: {{preview: {{{policy}}}}}\n"
    return {"spec": spec, **({"environment": "preview", "branch": branch} if branch else {})}


async def test_a_preview_of_production_says_what_is_empty_and_keeps_needing_a_login(tmp_path):
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        assert (await api.request("POST", PATH, body(WEB, LOGIN))).status == 201
        for path in ("/api/v1/plan", PATH):
            assert (await api.request("POST", path, body(WEB, LOGIN, "a"))).json["warnings"][-2:] == [
                "volume uploads starts empty: it has no backup: zlayer backup create shop/web",
                "`data: production` gives this preview no data",
            ]
        assert (await api.request("POST", PATH, body(WEB, "max: 5"))).status == 201
        assert "zlayer down shop-preview-a" in (await api.request("POST", PATH, body(WEB, LOGIN, "a"))).json["fix"]
        assert (await api.request("POST", PATH, body(WEB, LOGIN, "b"))).status == 201


async def test_only_readers_of_the_source_see_why_its_data_was_not_masked(tmp_path, monkeypatch):
    async def fail(_):
        raise ConflictError("the job has failed", why="failing row contains ada")

    monkeypatch.setattr(SeedMaking, "run", fail)
    policy = LOGIN.replace("none", "mask")
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.use_newest_edition()
        assert (await api.request("POST", PATH, body(MASKED, policy))).status == 201
        backup = DataBackup(id="1", deployment="shop", service="db", method="postgres", made_at=1.0)
        await api.cache.write(api.tables, (), (api.tables.data_backups.op_put(("shop", "db", "1"), backup),))
        job = (await api.access._issue_token("ci", ("reader",), ("shop-preview-a",), 60, previews=("shop/a",))).token
        asked = body(MASKED, policy, "a")
        assert "masked by mask" in (await api.request("POST", "/api/v1/plan", asked)).json["waits_for"][0]
        refused = await remote.request("POST", PATH, asked, token=job)
        assert (refused.status, refused.json["fix"]) == (409, "zlayer events shop")
        assert "contains ada" not in str(refused.json) + str((await remote.get("/api/v1/events", job)).json)
        assert "contains ada" in str((await api.request("POST", PATH, asked)).json)
        assert "contains ada" in str((await api.get("/api/v1/events?deployment=shop")).json)


async def test_ship_names_the_databases_that_a_masked_preview_lacks(tmp_path):
    policy, tables = LOGIN.replace("none", "mask"), {"postgres": 0, "shop": 3, "shop_restored": 1}
    parts = tuple(DataPart(name=name, file=f"{name}.dump", tables=count) for name, count in tables.items())
    backup = DataBackup(id="1", deployment="shop", service="db", method="postgres", made_at=1.0, parts=parts)
    async with serving(tmp_path) as api:
        await api.use_newest_edition()
        assert (await api.request("POST", PATH, body(MASKED, policy))).status == 201
        await api.cache.write(api.tables, (), (api.tables.data_backups.op_put(("shop", "db", "1"), backup),))
        warnings = (await api.request("POST", "/api/v1/plan", body(MASKED, policy, "a"))).json["warnings"]
        assert [text for text in warnings if "left out" in text] == [
            "the database shop_restored of db is left out: the job mask has no URL for it, so it would not be masked"
        ]
