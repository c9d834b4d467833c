"""Losses of data and roll-backs beside converted data, against the real API and controllers."""

import asyncio
import json
from pathlib import Path

import pytest
from rig.control.control_plane import serving

from zlayer.client import connect
from zlayer.client.api_client import ApiError
from zlayer.config import SpecLimits
from zlayer.control.admission.senders import Submission
from zlayer.spec import parse

CHECK = {"check": {"type": "tcp", "port": 9}}


def file_of(db: str = "db", version: str = "v1", web: str = "v1") -> str:
    update = {"min_healthy_time": "0s", "healthy_deadline": "1s"}
    common = {"health": CHECK, "update": update, "stop": {"drain": "0s"}}
    volumes = [{"name": db, "target": "/var/lib/mysql"}]
    services = {
        db: common | {"image": {"name": f"registry.test/db:{version}"}, "volumes": volumes},
        "web": common | {"image": {"name": f"registry.test/web:{web}"}},
    }
    return json.dumps({"version": "v1", "deployment": "shop", "services": services})


async def test_no_caller_gets_an_empty_database_without_confirming_it(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    file.write_text(file_of("database"))
    async with serving(tmp_path) as api:
        await api.deployed(file_of())
        plan = await api.request("POST", "/api/v1/plan", {"spec": file_of("database")})
        assert [loss["confirmed_by"] for loss in plan.json["losses"]] == ["", "", "accepts_losses"]
        refused = await api.request("POST", "/api/v1/deployments", {"spec": file_of("database"), "upgrades_data": True})
        assert (refused.status, refused.json["type"]) == (409, "urn:zlayer:problem:loss-not-confirmed")
        done = await api.zlayer("deploy", str(file))
        assert done.code == 2
        assert "`volumes: [{name: db, target: /var/lib/mysql}]`" in done.err
        assert "--yes" in done.err
        with connect(socket=str(api.socket)) as client:
            with pytest.raises(ApiError, match="would start empty"):
                await asyncio.to_thread(client.deploy, file)
            assert api.deployments.get("shop").revision == 1
            await asyncio.to_thread(client.deploy, file, accepts_losses=True)
        file.write_text(file_of("third"))
        assert (await api.zlayer("deploy", "--detach", "--yes", str(file))).code == 0


async def test_a_roll_back_keeps_a_ready_database_and_an_undo_names_the_risk(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:

        def images() -> list[str]:
            services = api.deployments.record("shop").spec.services
            return [services[name].image.name.rpartition(":")[2] for name in ("db", "web")]

        async def fail(text: str) -> str:
            await api.deploy(text)
            await api.until(lambda: api.deployments.get("shop").status == "rolled-back")
            return api.deployments.get("shop").rolled_back_because

        await api.deployed(file_of())
        assert "db keeps registry.test/db:v2" in await fail(file_of(version="v2", web="stuck"))
        assert images() == ["v2", "v1"]
        assert "db keeps" in (await api.zlayer("why", "shop/db")).out
        await api.until(lambda: all(revision.good for revision in api.deployments.history("shop") if revision.restores))
        refused = await api.request("POST", "/api/v1/deployments/shop/undo", {})
        assert (refused.status, "may be unable to read its data" in refused.json["message"]) == (409, True)
        await api.deployed(file_of(version="v3"))
        done = await api.zlayer("rollout", "undo", "shop")
        assert (done.code, "warning: shop/db goes back to registry.test/db:v2" in done.err) == (0, True)
        assert "zlayer restore shop/db --at ID" in done.err  # the newest backup may be one of the newer image
        await api.deploy(file_of(version="stuck"))

        def has_started() -> bool:
            replicas = api.deployments.service("shop", "db").instances
            return any(replica.phase == "running" and replica.message == api.agent.message for replica in replicas)

        await api.until(has_started)
        (risk,) = (await api.get("/api/v1/deployments/shop/undo")).json["losses"]
        assert "db:stuck has run on it" in risk["what"]


async def test_the_advice_after_a_failed_push_is_to_push_a_correction(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(file_of())
        pushed = parse(file_of(web="stuck"), source="shop.yaml", limits=SpecLimits()).require()
        await api.admission.admit(pushed, by="push", submission=Submission())
        await api.until(lambda: api.deployments.get("shop").status == "rolled-back")
        assert api.deployments.get("shop").fix == "correct the mistake, then: git push"
