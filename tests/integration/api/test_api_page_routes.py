"""What the dashboard reads before a roll-back, and about the variables of a service."""

import json
import re
from pathlib import Path

from rig.control.control_plane import serving, shop

ENV = "    env: {MODE: fast, DB_PASSWORD: hunter22, URL: 'postgres://shop:hunter22@db', KEY: $S:key}\n"


async def test_an_undo_is_previewed_and_variables_are_shown_without_passwords(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.request("PUT", "/api/v1/secrets/key", {"text": "hunter22", "grant": ["shop"]})
        await api.deployed(shop(replicas=1))
        assert (await api.get("/api/v1/deployments/shop/undo")).status == 409
        await api.deployed(shop(tag="v2", replicas=1) + ENV)
        variables = await api.get("/api/v1/deployments/shop/services/web/variables")
        assert variables.json == {
            "env": {"DB_PASSWORD": "…", "KEY": "$S:key", "MODE": "fast", "URL": "postgres://shop:…@db"},
            "secrets": {"key": 1},
        }
        assert (await api.get("/api/v1/deployments/shop/services/db/variables")).status == 404
        plan = await api.get("/api/v1/deployments/shop/undo?to=1")
        after = {change["field"]: change["after"] for change in plan.json["fields"]}
        assert (plan.json["restores"], after["services.web.image.name"]) == (1, "registry.test/web:v1")
        assert b"hunter22" not in plan.body
        assert api.deployments.record("shop").revision == 2


async def test_the_plan_of_an_edit_warns_of_a_variable_with_a_former_host(tmp_path: Path) -> None:
    endpoint = {"name": "web", "protocol": "http", "port": 80, "expose": "public", "host": "old.example.com"}
    env = {"SITE": "${URL:web}", "OTHER": "www.old.example.com"}
    web = {"image": {"name": "registry.test/web:v1"}, "endpoints": [endpoint], "env": env}
    async with serving(tmp_path) as api:
        await api.deployed(
            json.dumps({"version": "v1", "deployment": "shop", "expand": True, "services": {"web": web}})
        )
        text = (await api.get("/api/v1/deployments/shop/spec?short_forms=true")).body.decode()
        edited = re.sub(r"(host: \W*)old", r"\1new", text)
        assert edited != text
        plan = await api.request("POST", "/api/v1/plan", {"spec": edited, "edits": 1})
        stale = [warning.split()[0] for warning in plan.json["warnings"] if "no longer serves" in warning]
        assert stale == ["SITE"]
