"""Commands on a whole deployment, followed events, and shell completion of names."""

import asyncio
import os
import sys
from pathlib import Path

import pytest
from rig.control.control_plane import ROOT, ControlPlane, serving, shop
from rig.waiting import DEADLINE_S

API = """\
  api:
    image: {name: registry.test/api:v1}
    scale: {mode: fixed, replicas: 1}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
    volumes: [{name: data, target: /data}]
"""


def two_services(replicas: int = 2) -> str:
    """Return a deployment with the services `web` and `api`."""
    return shop(replicas=replicas) + API


def replica_counts(api: ControlPlane) -> dict[str, int]:
    return {service.name: service.replicas for service in api.deployments.services("shop")}


async def test_logs_of_all_services_name_the_replica_of_each_line(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(two_services(replicas=1))
        for service in api.deployments.services("shop"):
            api.runtime.print_line(service.instances[0].container, f"from {service.name}")
        done = await api.zlayer("logs", "shop")
        assert sorted(done.out.splitlines()) == ["api.1 | from api", "web.1 | from web"]
        refused = await api.zlayer("logs", "nope")
        assert (refused.code, "there is no deployment nope" in refused.err) == (1, True)


async def test_a_deployment_restarts_as_one_revision(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(two_services().replace("    volumes: [{name: data, target: /data}]\n", ""))
        before = {replica.container for service in api.deployments.services("shop") for replica in service.instances}
        done = await api.zlayer("restart", "shop")
        assert (done.code, done.out) == (0, "shop has restarted\n"), done
        after = {replica.container for service in api.deployments.services("shop") for replica in service.instances}
        assert (before & after, api.deployments.record("shop").revision) == (set(), 2)


async def test_a_stopped_deployment_starts_with_its_former_numbers_of_replicas(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(two_services())
        assert (await api.zlayer("scale", "shop/web", "3")).code == 0
        assert (await api.zlayer("stop", "shop")).out.split() == [
            "shop/api",
            "is",
            "stopped",
            "shop/web",
            "is",
            "stopped",
        ]
        assert replica_counts(api) == {"api": 0, "web": 0}
        assert (await api.zlayer("start", "shop/api")).out == "shop/api runs\n"
        assert (await api.zlayer("start", "shop")).code == 0
        assert replica_counts(api) == {"api": 1, "web": 3}


async def test_followed_events_are_printed_as_they_happen(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        child = await api.spawn("events", "shop", "-f", "-n", "1")
        assert child.stdout is not None
        try:
            async with asyncio.timeout(DEADLINE_S):
                await child.stdout.readline()
                await api.admission.scale("shop", "web", 2, "wanted by a test")
                lines = b""
                while b"wanted by a test" not in lines:
                    lines = await child.stdout.readline()
        finally:
            child.kill()
            await child.communicate()


async def complete_words(api: ControlPlane, *words: str, **env: str) -> set[str]:
    """Return what bash offers after these words."""
    shim = api.socket.with_name("zlayer")
    shim.write_text(f'#!/bin/sh\nexec {sys.executable} -m zlayer "$@"\n')
    shim.chmod(0o755)
    line = " ".join(f"'{word}'" for word in (str(shim), *words))
    script = f"""\
eval "$({sys.executable} -m zlayer completion bash)"
COMP_WORDS=({line}); COMP_CWORD={len(words)}; _zlayer; printf '%s\\n' "${{COMPREPLY[@]}}"
"""
    child = await asyncio.create_subprocess_exec(
        *("bash", "-c", script),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, "ZLAYER_SOCKET": str(api.socket), **env},
    )
    out, err = await asyncio.wait_for(child.communicate(), DEADLINE_S)
    assert err == b""
    return set(out.decode().split())


@pytest.mark.long
async def test_a_shell_completes_names_of_existing_objects(tmp_path: Path) -> None:
    contexts = tmp_path / "config" / "zlayer" / "contexts.yaml"
    contexts.parent.mkdir(parents=True)
    contexts.write_text("current: local\ncontexts:\n  prod:\n    hosts: [ssh://root@prod.test]\n")
    async with serving(tmp_path) as api:
        await api.deployed(two_services())
        home = {"XDG_CONFIG_HOME": str(tmp_path / "config"), "XDG_CACHE_HOME": str(tmp_path / "cache")}
        wanted = {
            ("down", ""): {"shop"},
            ("logs", ""): {"shop", "shop/api", "shop/web"},
            ("scale", "shop/w"): {"shop/web"},
            ("scale", "shop/web", ""): set(),
            ("exec", "-it", "shop/web/"): {"shop/web/1", "shop/web/2"},
            ("volume", "backup", ""): {"shop/data"},
            ("node", "describe", ""): {"node-1"},
            ("--context", ""): {"local", "prod"},
            ("ctx", "use", "p"): {"prod"},
        }
        for words, names in wanted.items():
            assert await complete_words(api, *words, **home) == names, words
        away = {"ZLAYER_SOCKET": "/nonexistent.sock"}
        assert await complete_words(api, "down", "", **home, **away) == set()
