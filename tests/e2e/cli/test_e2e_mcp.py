"""The SDK's own client uses `zlayer mcp` with keys of several roles."""

import json
import shlex
import sys
from pathlib import Path

import pytest
from rig.cli.mcp_client import CLIENT, PACKAGES
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.remote_machine import HERE, Laptop
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

CRASH = "exit('SMTP_HOST is not set')"


def with_previews(web: dict) -> str:
    return json.dumps(
        {
            "version": "v1",
            "deployment": "shop",
            "services": {"web": web},
            "environments": {"preview": {"host": "*.preview.example.net"}},
        }
    )


def test_an_agent_finds_the_cause_in_staging_or_a_preview_and_cannot_change_production(
    instance: Instance, tmp_path: Path
) -> None:
    assert (PACKAGES / "mcp").exists(), "the SDK is missing: make setup-long"
    broken = service(command={"entrypoint": ["python3", "-c", CRASH]}, endpoints=[], health={})
    broken["update"] = {"min_healthy_time": "2s", "healthy_deadline": "8s"}
    (tmp_path / "zlayer.yaml").write_text(deployment("shop-staging", web=broken))
    (tmp_path / "shop.yaml").write_text(with_previews(broken))
    (tmp_path / "outside").symlink_to("/etc")
    space = Namespaces()
    try:
        laptop = Laptop(instance, space)
        laptop.env = {"PYTHONPATH": str(PACKAGES)}
        instance.extra = ["--api-listen", HERE]
        instance.start()
        instance.deploy(with_previews(service("web:v1")))
        previewer = "previewer --deployment shop --previews"
        for words in ("root", "viewer --role reader", "agent --role deployer --deployment shop-staging", previewer):
            assert (
                laptop.zlayer(*shlex.split(instance.zlayer("ctx", "invite", *words.split()).stdout)[1:]).returncode == 0
            )
        refused = laptop.zlayer("--context", "root", "mcp")
        assert (refused.returncode, refused.stdout, "--admin" in refused.stderr) == (1, "", True)

        def session(context: str, *calls):
            zlayer, laptop.command = laptop.command, (sys.executable, "-c", CLIENT)
            done = laptop.zlayer(str(tmp_path), context, json.dumps(calls))
            laptop.command = zlayer
            assert done.returncode == 0, done.stderr
            return json.loads(done.stdout)

        tools, results = session("viewer", ("status", {}), ("explain", {"field": "services.health"}), ("undo", {}))
        assert set(tools) == {"status", "why", "logs", "explain"}
        assert [is_error for is_error, _ in results] == [False, False, True]
        assert ("shop" in results[0][1], "interval" in results[1][1]) == (True, True)

        steps = [
            (("plan", {}), False, "shop-staging"),
            (("ship", {}), True, "exit code 1"),
            (("why", {"target": "shop-staging"}), False, "SMTP_HOST is not set"),
            (("ship", {"path": "shop.yaml", "options": ["--yes"]}), True, "shop-staging"),
            (("undo", {"deployment": "shop"}), True, "shop-staging"),
            (("ship", {"options": ["--context", "root"]}), True, "No such option"),
            (("ship", {"options": ["/etc"]}), True, "no option"),
            (("plan", {"file": "outside/passwd"}), True, "not in the project's folder"),
            (("why", {"target": "--help"}), True, "limited to shop-staging"),
        ]
        tools, results = session("agent", *(call for call, _, _ in steps))
        assert set(tools) == {"status", "why", "logs", "explain", "plan", "ship", "undo"}
        assert "--dry-run" in tools["ship"]
        for (call, is_error, text), result in zip(steps, results, strict=True):
            assert (result[0], text in result[1]) == (is_error, True), (call, result)

        steps = [
            (("ship", {"path": "shop.yaml", "options": ["--preview", "mail"]}), True, "exit code 1"),
            (("why", {"target": "shop-preview-mail"}), False, "SMTP_HOST is not set"),
            (("ship", {"path": "shop.yaml", "options": ["--yes"]}), True, "may only change the previews of shop"),
        ]
        tools, results = session("previewer", *(call for call, _, _ in steps))
        assert (set(tools), "only previews" in tools["ship"]) == ({"status", "why", "logs", "explain", "ship"}, True)
        for (call, is_error, text), result in zip(steps, results, strict=True):
            assert (result[0], text in result[1]) == (is_error, True), (call, result)
        assert len(instance.json("rollout", "history", "shop")) == 1
    finally:
        space.close()
