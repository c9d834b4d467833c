"""`plan`, the confirmation of `deploy`, and `rollout` against the real API and controllers."""

import asyncio
import json
import os
import pty
import pwd
import sys
from pathlib import Path

import msgspec
import pytest
import yaml
from rig.control.control_plane import CONFIG, ROOT, ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

from zlayer.config import StoreLimits
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.store import CLUSTER

WITHOUT_DATA = shop().replace("  web:\n", "  api:\n")
IMAGE = {"image": {"name": "registry.test/web:v1"}}
DATA = "    volumes: [{name: data, target: /data, per_replica: true}]\n    scale:"


async def test_a_plan_shows_what_the_deploy_then_does(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    async with serving(tmp_path) as api:
        file.write_text(shop(replicas=2))
        new = await api.zlayer("plan", str(file))
        assert new.code == 3
        assert "\n+ shop/web/1\n+ shop/web/2\n" in new.out
        assert api.deployments.list() == []
        assert (await api.zlayer("deploy", str(file))).code == 0
        assert (await api.zlayer("plan", str(file))).code == 0

        file.write_text(shop(tag="v2", replicas=3))
        planned = json.loads((await api.zlayer("plan", str(file), "--format", "json")).out)
        text = await api.zlayer("plan", str(file))
        assert "~ services.web.image.name: registry.test/web:v1 → registry.test/web:v2\n" in text.out
        assert await api.zlayer("deploy", "--dry-run", str(file)) == text
        before = {replica.allocation for replica in api.deployments.service("shop", "web").instances}
        assert (await api.zlayer("deploy", str(file))).code == 0
        after = api.deployments.service("shop", "web").instances
        assert {one.name for one in after if one.allocation not in before} == {
            replica["name"] for replica in planned["replicas"] if replica["kind"] != "remove"
        }
        assert api.deployments.get("shop").revision == planned["next_revision"]


async def test_a_plan_is_refused_like_the_deploy(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    config = msgspec.structs.replace(CONFIG, store=StoreLimits(max_txn_operations=128))
    async with serving(tmp_path, config, controllers=False) as api:
        large = json.dumps(yaml.safe_load(shop()) | {"services": dict.fromkeys(map("s{}".format, range(100)), IMAGE)})
        taken = shop(name="other").replace("path: /other", "path: /shop")
        for text in (shop().replace("image:", "imagine:"), taken, large):
            await api.deploy(shop())
            file.write_text(text)
            planned, deployed = await api.zlayer("plan", str(file)), await api.zlayer("deploy", str(file))
            assert planned.code == 1
            assert planned == deployed


async def test_deploy_asks_for_confirmation_before_it_deletes_something(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop().replace("    scale:", DATA))
        file.write_text(WITHOUT_DATA)
        code, shown = await run_and_answer(api, "n", "deploy", "--detach", str(file))
        assert code == 1
        assert "service web is removed" in shown
        assert "volume data is no longer used by any service" in shown
        assert api.deployments.get("shop").revision == 1
        assert (await run_and_answer(api, "y", "deploy", "--detach", str(file)))[0] == 0
        assert api.deployments.get("shop").services == ("api",)
        file.write_text(shop())
        assert (await run_and_answer(api, "", "deploy", "--detach", "--yes", str(file)))[0] == 0
        file.write_text(WITHOUT_DATA)
        done = await api.zlayer("deploy", "--detach", str(file))
        # without a terminal it does not ask, as scripts expect
        assert (done.code, "service web is removed" in done.err) == (0, True)


async def test_an_undo_right_after_an_automatic_rollback_changes_nothing(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        for tag in ("v1", "v2", "v3"):
            await api.deployed(shop(tag=tag))
        failed = api.cache.snapshot(api.tables.deployments)["shop",]
        assert await api.admission.roll_back(failed, api.deployments.history("shop")[1], "it crashed")
        unfinished = msgspec.structs.replace(api.deployments.history("shop")[2], good=False)
        await api.tables.revisions.put(("shop", "00000003"), unfinished)
        await api.until(lambda: not api.deployments.history("shop")[2].good)
        done = await api.zlayer("rollout", "undo", "shop")
        assert (done.code, api.deployments.record("shop").revision) == (0, 4), done.err
        advice = done.err.partition("one more version: zlayer ")[2].split()
        assert (await api.zlayer(*advice)).code == 0
        assert api.deployments.record("shop").spec.services["web"].image.name == "registry.test/web:v1"


async def test_undo_restores_a_revision_and_the_history_shows_it(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(tag="v1"))
        await api.deployed(shop(tag="v2"))
        assert (await api.zlayer("scale", "shop/web", "3")).code == 0
        done = await api.zlayer("rollout", "undo", "shop")
        assert done.code == 0, done.err
        assert api.deployments.record("shop").spec.services["web"].image.name == "registry.test/web:v1"
        assert api.deployments.service("shop", "web").desired_replicas == 3  # set by an operator, not by the file
        history = await api.zlayer("rollout", "history", "shop")
        first = history.out.splitlines()[1].split()
        assert first[0] == "3*"
        assert "back to revision 1" in history.out
        assert "web.image.name: registry.test/web:v2 → registry.test/web:v1" in history.out
        assert (await api.zlayer("rollout", "undo", "shop", "--to", "2", "--no-wait")).code == 0
        assert api.deployments.record("shop").spec.services["web"].image.name == "registry.test/web:v2"
        assert (await api.zlayer("rollout", "status", "shop")).code == 0
        unknown = await api.zlayer("rollout", "undo", "shop", "--to", "9")
        assert unknown.code == 1
        assert "revision 9 of shop is not kept" in unknown.err


async def test_the_history_names_the_user_who_called_sudo(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    async with serving(tmp_path, controllers=False) as api:
        for number, user in enumerate(("anna", "x\x1b[2J y", "")):
            file.write_text(shop(tag=f"v{number}"))
            assert (await api.zlayer("deploy", "--detach", str(file), SUDO_USER=user)).code == 0
        revisions = (await api.get("/api/v1/deployments/shop/revisions")).json
        me = pwd.getpwuid(os.getuid()).pw_name
        assert [revision["by"] for revision in revisions] == [me, me, f"anna as {me}"]


async def test_a_finished_rollout_cannot_be_paused_or_promoted(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        for command, why in (("pause", "in progress"), ("resume", "is paused"), ("promote", "no canary")):
            refused = await api.zlayer("rollout", command, "shop/web")
            assert refused.code == 1
            assert why in refused.err
        assert "shop has no service api" in (await api.zlayer("rollout", "pause", "shop/api")).err


async def test_a_plan_shows_runs_of_jobs(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    job = "  migrate: {rtype: job, image: {name: 'registry.test/migrate:v1'}}\n"
    async with serving(tmp_path) as api:
        file.write_text(shop() + job)
        assert "+ shop/migrate/1  (the deploy starts a run of this job)\n" in (await api.zlayer("plan", str(file))).out
        assert (await api.zlayer("deploy", "--detach", str(file))).code == 0
        await api.until(lambda: len(api.cache.snapshot(api.tables.runs)) == 1)
        file.write_text(shop(tag="v2") + job)
        assert "shop.migrate" not in (await api.zlayer("plan", str(file))).out


async def test_a_plan_shows_the_canary(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        file.write_text(shop(tag="v2", replicas=1).replace("update: {", "update: {canary: {weight: 20%, hold: 1m}, "))
        planned = await api.zlayer("plan", str(file))
        assert "web: new replicas (1) get 20 % of its requests first, for 60 s" in planned.out
        file.write_text(file.read_text().replace("    scale:", DATA))
        assert "web: no canary: the only replica has data" in (await api.zlayer("plan", str(file))).out
        done = await api.zlayer("deploy", str(file))
        assert (done.code, "warning: services.web: no canary: the only replica has data" in done.err) == (0, True), done


async def test_the_status_of_a_rolled_back_revision_gives_the_reason(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        stuck = shop(tag="v2").replace("/web:", "/stuck:").replace("update: {", "update: {healthy_deadline: 1s, ")
        assert (await api.deploy(stuck)).status == 201
        done = await api.zlayer("rollout", "status", "shop")
        assert done.code == 1
        assert "revision 2 was rolled back; revision 1 serves again" in done.out
        assert "why: shop.web.1 was not ready within 1 s: connection refused" in done.out


async def test_a_first_revision_cannot_be_undone(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        refused = await api.zlayer("rollout", "undo", "shop")
        assert refused.code == 1
        assert "shop has no earlier revision to restore" in refused.err


@pytest.mark.parametrize("target", ["shop", "shop/web"])
async def test_a_restart_replaces_the_replicas(tmp_path: Path, target: str) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        before = {replica.allocation for replica in api.deployments.service("shop", "web").instances}
        assert (await api.zlayer("rollout", "restart", target)).code == 0
        after = {replica.allocation for replica in api.deployments.service("shop", "web").instances if replica.is_ready}
        assert len(after) == 2
        assert not after & before


async def run_and_answer(api: ControlPlane, answer: str, *argv: str) -> tuple[int, str]:
    """Run the command line at a pseudo terminal and type `answer`. Return exit code and output."""
    ours, theirs = pty.openpty()
    os.write(ours, answer.encode() + b"\n")
    child = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "zlayer", *argv),
        stdin=theirs,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        cwd=ROOT,
        env={**os.environ, "ZLAYER_SOCKET": str(api.socket)},
    )
    os.close(theirs)
    try:
        shown, _ = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    finally:
        os.close(ours)
    assert child.returncode is not None
    return child.returncode, shown.decode()


async def test_a_plan_warns_if_only_the_trusted_proxy_is_allowed(tmp_path: Path) -> None:
    file = tmp_path / "shop.yaml"
    endpoint = {"name": "http", "port": 80, "protocol": "http", "expose": "public", "allow": ["10.0.0.5"]}
    file.write_text(
        json.dumps({"version": "v1", "deployment": "shop", "services": {"web": IMAGE | {"endpoints": [endpoint]}}})
    )
    config = msgspec.structs.replace(CONFIG, trusted_proxies=("10.0.0.0/8",))
    async with serving(tmp_path, config, controllers=False) as api:
        await api.tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
        await api.cache.reached((await api.tables.edition.get(CLUSTER)).mod_revision)
        planned = await api.zlayer("plan", str(file))
        assert "warning: shop/web/http: `allow` contains the trusted proxy 10.0.0.0/8" in planned.err, planned
