"""`zlayer repo`, with a bare repository behind OpenSSH."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.builder_node import usual_weight
from rig.cli.busybox_project import DOCKERFILE
from rig.cli.git_hosts import Project, SshHost, find_deploy_key, read_repo, ssh_host, type_at_terminal, wait_for_run
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

QUICK_POLLS = "from zlayer.control.repos import polls_core; polls_core.EVERY_S = polls_core.MAX_BACKOFF_S = 1.0"
PASSWORD = "leaked-7f3a9c1e"
COMPOSE = """\
services:
  web:
    build: .
    ports: ["8090:8080"]
    environment:
      DB_PASSWORD: ${DB_PASSWORD}
      GREETING: ${GREETING:-hello}
    volumes: ["uploads:/uploads"]
volumes: {uploads: {}}
"""


@pytest.fixture
def node(instance: Instance) -> Iterator[Instance]:
    instance.preparation = QUICK_POLLS
    instance.start()
    with usual_weight(instance.tag):
        yield instance


@pytest.fixture
def host(node: Instance, tmp_path: Path) -> Iterator[SshHost]:
    with ssh_host(tmp_path / "host", node.space) as made:
        yield made


def create_shop(host: SshHost, files: dict[str, str]) -> Project:
    shop = host.create("shop")
    shutil.copy("/usr/bin/busybox", shop.folder / "busybox")
    shop.push({"Dockerfile": DOCKERFILE.replace("COPY www", "COPY . /src\nCOPY www"), "www/index.html": "one", **files})
    return shop


def add_site(node: Instance, host: SshHost, name: str = "docs") -> Project:
    """Follow a static site, which needs no builder, as a script would."""
    site = host.create(name)
    site.push({"index.html": "one"})
    refused = node.zlayer("repo", "add", site.url, "--yes", check=False)
    assert refused.returncode == 1, refused
    host.allow(find_deploy_key(refused.stderr))
    print(node.zlayer("repo", "add", site.url).stderr)
    return site


def list_warnings(node: Instance) -> list[dict]:
    problems = json.loads(node.api("GET", "/api/v1/problems").body)["problems"]
    return [problem for problem in problems if problem["kind"] == "push"]


def run_in_web(node: Instance, script: str) -> str:
    return node.zlayer("exec", "shop/web", "--", "/bin/busybox", "sh", "-c", script).stdout.strip()


def test_a_compose_project_is_added_at_a_terminal_and_follows_its_pushes(
    node: Instance, host: SshHost, tmp_path: Path
) -> None:
    shop = create_shop(host, {"compose.yaml": COMPOSE, ".env": "DB_PASSWORD=changeme\nGREETING=committed\n"})
    (tmp_path / "given").write_bytes(f"\ufeffDB_PASSWORD={PASSWORD}\r\nGREETING=given\r\n".encode())
    answers = [
        ("Trust it?", "y"),
        ("Press Enter", lambda shown: host.allow(find_deploy_key(shown)) or ""),
        ("Host name of the app", ""),
        ("Deploy it, and then each push to main?", "y"),
        ("Make node-1 a builder?", "y"),
    ]
    shown = type_at_terminal(node, "repo", "add", shop.url, "--env-file", str(tmp_path / "given"), answers=answers)
    assert "Whoever can push to this branch runs commands as root on the builder" in shown
    assert "a push of this commit would change nothing" in shown
    assert node.get("/", port=8090) == (200, b"one")
    assert "changeme" in run_in_web(node, "cat /src/.env")
    assert run_in_web(node, f"grep -rl -e {PASSWORD} -e 'PRIVATE KEY-----' /src --exclude=busybox; true") == ""
    run_in_web(node, "echo kept > /uploads/file")

    second = shop.push({"www/index.html": "two"})
    assert wait_for_run(node, "shop", second)["state"] == "up-to-date"
    assert node.get("/", port=8090) == (200, b"two")
    assert run_in_web(node, "echo $DB_PASSWORD $GREETING; cat /uploads/file") == f"{PASSWORD} given\nkept"
    assert second in node.zlayer("repo", "ls").stdout

    broken = shop.push({"Dockerfile": f"{DOCKERFILE}COPY missing /\n"})
    assert wait_for_run(node, "shop", broken)["state"] == "failed"
    (warning,) = node.wait(lambda: list_warnings(node), "the warning")
    assert warning["summary"].startswith(f"shop runs {second}, but main is at {broken}: ")
    assert "zlayer repo logs shop" in node.zlayer("status").stdout
    assert broken in node.zlayer("why", "shop/web", check=False).stdout

    shop.run("reset", "-q", "--hard", second)
    renamed = shop.push({"compose.yaml": COMPOSE.replace("uploads:", "files:").replace("{uploads", "{files")})
    assert wait_for_run(node, "shop", renamed)["state"] == "waiting"
    assert run_in_web(node, "cat /uploads/file") == "kept"
    type_at_terminal(node, "repo", "deploy", "shop", answers=[("Deploy shop?", "n")], code=1)
    assert read_repo(node, "shop")["state"] == "waiting"
    type_at_terminal(node, "repo", "deploy", "shop", answers=[("Deploy shop?", "y"), ("anyway?", "y")])
    assert read_repo(node, "shop")["state"] == "up-to-date"
    node.wait(lambda: not list_warnings(node), "the warning to end")
    assert node.zlayer("get", "deployments", "-o", "name").stdout.split() == ["shop"]
    assert PASSWORD not in node.log.read_text() + node.zlayer("events").stdout


def test_pushes_yield_to_a_person(node: Instance, host: SshHost) -> None:
    site = add_site(node, host)
    first = read_repo(node, "docs")["running"]
    assert wait_for_run(node, "docs", site.push({"index.html": "two"}))["state"] == "up-to-date"

    node.zlayer("rollout", "undo", "docs")
    assert (node.get("/"), read_repo(node, "docs")["running"]) == ((200, b"one"), first)

    node.zlayer("stop", "docs/web")
    third = site.push({"index.html": "three"})
    (warning,) = node.wait(lambda: list_warnings(node), "the warning")
    assert third in warning["summary"]
    assert warning["summary"].endswith("the push waits while docs/web is stopped")
    node.zlayer(*warning["command"].split()[1:])
    wait_for_run(node, "docs", third)
    assert node.get("/") == (200, b"three")

    subprocess.run([*node.command(), "repo", "files", "docs"], cwd=site.folder, check=True, timeout=60)
    assert wait_for_run(node, "docs", site.push())["files"] == []

    node.zlayer("down", "docs", "--yes")
    site.push({"index.html": "four"})
    assert read_repo(node, "docs")["state"] == "not-followed"
    node.zlayer("repo", "deploy", "docs")
    assert node.get("/") == (200, b"four")

    node.zlayer("repo", "rm", "docs", "--yes")
    assert node.json("repo", "ls") == []
    assert node.get("/") == (200, b"four")
