"""`zlayer repo`, with a bare repository behind OpenSSH."""

import json
import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.builder_node import set_memory, usual_weight
from rig.cli.busybox_project import DOCKERFILE
from rig.cli.git_hosts import (
    QUICK_POLLS,
    Project,
    SshHost,
    find_deploy_key,
    read_repo,
    ssh_host,
    type_at_terminal,
    wait_for_run,
)
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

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
    instance.preparation, instance.extra = QUICK_POLLS, ["--api-listen", "127.0.0.1"]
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


def test_too_large_input_is_refused_with_its_limit(node: Instance) -> None:
    env_file = f"A={random.Random(1).randbytes(255 << 9).hex()}"
    for more, limit in (({"env_file": env_file}, b"256 KiB"), ({"hosts": ["a.example.com"] * 51}, b"50 hosts")):
        body = json.dumps({"name": "shop", "compose": COMPOSE} | more)
        refused = node.api("POST", "/api/v1/repos/pasted", body)
        assert (refused.status, limit in refused.body) == (413, True), refused.body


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
    assert broken in node.zlayer("why", "shop", check=False).stdout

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


@pytest.mark.long
def test_pushes_yield_to_a_person(node: Instance, host: SshHost) -> None:
    site = add_site(node, host)
    first = read_repo(node, "docs")["running"]
    assert wait_for_run(node, "docs", site.push({"index.html": "two"}))["state"] == "up-to-date"

    node.zlayer("rollout", "undo", "docs")
    assert (node.get("/"), read_repo(node, "docs")["running"]) == ((200, b"one"), first)
    assert (read_repo(node, "docs")["state"], list_warnings(node)) == ("held", [])
    node.zlayer("repo", "deploy", "docs")
    assert (node.get("/"), read_repo(node, "docs")["state"]) == ((200, b"two"), "up-to-date")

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


@pytest.mark.long
def test_a_removed_app_that_is_added_again_gets_only_its_new_host(node: Instance, host: SshHost) -> None:
    site = host.create("docs")
    site.push({"index.html": "one"})
    host.allow(find_deploy_key(node.zlayer("repo", "add", site.url, "--yes", check=False).stderr))
    for name, other in (("old.test", "new.test"), ("new.test", "old.test")):
        node.zlayer("repo", "add", site.url, "--host", name)
        spec = node.api("GET", "/api/v1/deployments/docs/spec").body.decode()
        assert (name in spec, other in spec) == (True, False)
        assert read_repo(node, "docs")["state"] == "up-to-date"
        node.zlayer("down", "docs", "--yes")


def call_api(node: Instance, token: str, method: str, path: str, body: object = None) -> tuple[int, str]:
    argv = ["curl", "-sk", "--noproxy", "*", "-w", "%{http_code}", "-X", method, "-H", f"Authorization: Bearer {token}"]
    argv += ["--json", json.dumps(body)] if body is not None else []
    answer = node.inside(*argv, f"https://127.0.0.1:3669/api/v1{path}")
    return int(answer[-3:]), answer[:-3]


def create_token(node: Instance, role: str, *words: str) -> str:
    return node.zlayer("access", "token", "create", "--role", role, *words).stdout.strip()


def wait_for_output(node: Instance, repo: str, field: str) -> dict:
    """Return the output once its run has this field."""

    def find() -> dict | None:
        output = json.loads(node.api("GET", f"/api/v1/repos/{repo}/output").body)
        return output if output["run"][field] or output["run"]["ended_at"] else None

    output = node.wait(find, f"a run's {field}", 60)
    assert output["run"][field], output
    return output


def test_a_pasted_file_is_deployed_by_the_api_and_only_its_caller_answers(node: Instance) -> None:
    compose = "services:\n  web:\n    image: 127.0.0.1:3675/zlayer/web:v1\n    ports: ['8090:8080']\n"
    compose += "    environment: ['DB_PASSWORD=${DB_PASSWORD}']\n"
    body = {"name": "blog", "compose": compose, "env_file": f"DB_PASSWORD={PASSWORD}", "hosts": [""]}
    body["options"] = {"can_answer": True}
    operator, other = create_token(node, "operator"), create_token(node, "admin")
    for refused in (create_token(node, "deployer"), create_token(node, "operator", "--deployment", "blog")):
        assert call_api(node, refused, "POST", "/repos/pasted", body)[0] == 403
    assert call_api(node, operator, "POST", "/repos/pasted", body)[0] == 202
    question = wait_for_output(node, "blog", "question")["run"]["question"]
    assert question == {"number": 1, "text": "Deploy blog? [y/N]:", "is_yes_no": True}

    job = f"zlayer_repo-{read_repo(node, 'blog')['id']}-1"
    assert node.container_pids()
    assert call_api(node, other, "GET", f"/deployments/{job}/spec")[0] == 404
    assert call_api(node, other, "POST", "/jobs/zlayer%5Frepo-ship/trigger", {})[0] == 404
    for listing in ("/deployments", "/jobs", "/replicas", "/events", "/problems", "/repos"):
        assert "zlayer_repo" not in call_api(node, other, "GET", listing)[1], listing

    answer = {"question": 1, "text": "y"}
    assert call_api(node, other, "POST", "/repos/blog/runs/1/answer", answer)[0] == 403
    assert call_api(node, operator, "POST", "/repos/blog/runs/1/answer", answer)[0] == 204
    output = wait_for_output(node, "blog", "ended_at")
    assert output["run"]["state"] == "succeeded", output
    assert node.get("/", port=8090)[0] == 200
    assert "blog-db-password" in node.zlayer("secret", "ls").stdout
    shown = "".join(call_api(node, other, "GET", f"/repos/blog{rest}")[1] for rest in ("", "/files", "/output"))
    assert PASSWORD not in shown
    assert call_api(node, create_token(node, "deployer"), "GET", "/repos/blog/files")[0] == 403

    # A yes holds only for the revision that the plan has shown
    body["compose"] = compose.replace(":v1", ":v2")
    assert call_api(node, operator, "POST", "/repos/pasted", body)[0] == 202
    wait_for_output(node, "blog", "question")
    node.zlayer("restart", "blog/web")
    assert call_api(node, operator, "POST", "/repos/blog/runs/2/answer", answer)[0] == 204
    output = wait_for_output(node, "blog", "ended_at")
    assert (output["run"]["state"], "zlayer repo deploy blog" in output["text"]) == ("failed", True), output


@pytest.mark.long
def test_each_role_has_its_routes(node: Instance, host: SshHost) -> None:
    site = add_site(node, host)
    requests = [
        ("GET", "/repos/docs/output", None),
        ("GET", "/repos/docs/files", None),
        ("POST", "/repos/docs/runs", {"options": {"allows_machine": True}}),
        ("POST", "/repos", {"url": site.url, "branch": "a b"}),
        ("DELETE", "/repos/none", None),
    ]
    for words, expected in (
        (("reader",), [200, 403, 403, 403, 403]),
        (("deployer", "--deployment", "docs"), [200, 200, 403, 403, 403]),
        (("admin", "--deployment", "other"), [403] * 5),
        (("operator",), [200, 200, 403, 403, 403]),
    ):
        token = create_token(node, *words)
        assert [call_api(node, token, *request)[0] for request in requests] == expected, words
    deployer = create_token(node, "deployer", "--deployment", "docs")
    assert call_api(node, deployer, "POST", "/repos/docs/runs", {})[0] == 202
    assert wait_for_output(node, "docs", "ended_at")["run"]["state"] == "succeeded"
    assert call_api(node, create_token(node, "reader", "--deployment", "other"), "GET", "/repos") == (200, "[]")


@pytest.mark.long
def test_bad_input_is_refused_and_leaves_nothing(node: Instance, host: SshHost) -> None:
    def refuse(*words: str) -> str:
        done = node.zlayer("repo", "add", *words, "--yes", check=False)
        assert done.returncode == 1, done
        assert node.json("repo", "ls") == [] or "deploy key" in done.stderr
        return done.stderr

    assert "hunter2" not in refuse("https://ada:hunter2@127.0.0.1:1/a.git")
    assert "only ssh and https" in refuse("file:///etc")
    assert "does not answer ssh" in refuse("ssh://git@127.0.0.1:1/a.git")
    with node.space.socket() as hanging:
        hanging.bind(("127.0.0.1", 9443))
        hanging.listen()
        assert "has not answered in 30 s" in refuse("https://127.0.0.1:9443/a.git")

    site = host.create("docs")
    host.allow(find_deploy_key(refuse(site.url)))
    assert "the repository is empty" in node.zlayer("repo", "add", site.url, check=False).stderr
    site.push({"index.html": "one"})
    assert "has no branch nope" in node.zlayer("repo", "add", site.url, "--branch", "nope", check=False).stderr
    site.run("update-index", "--add", "--cacheinfo", f"160000,{site.run('rev-parse', 'HEAD')},lib")
    (site.folder / "lib").mkdir()
    site.push({".gitmodules": '[submodule "lib"]\npath = lib\nurl = file:///usr\n'})
    assert "neither an ssh nor an https" in node.zlayer("repo", "add", site.url, check=False).stderr
    assert node.zlayer("get", "deployments", "-o", "name").stdout == ""


@pytest.mark.long
def test_a_repository_that_cannot_be_read_is_a_warning_whose_advice_works(node: Instance, host: SshHost) -> None:
    site = add_site(node, host)

    def wait_for_warning(text: str) -> dict:
        return node.wait(lambda: [one for one in list_warnings(node) if text in one["summary"]], text)[0]

    host.replace_host_key()
    assert wait_for_warning("has another host key")["command"] == "zlayer repo deploy docs"
    assert "type at a terminal" in node.zlayer("repo", "deploy", "docs", "--yes", check=False).stderr
    type_at_terminal(node, "repo", "deploy", "docs", answers=[("Trust the new key?", "y"), ("Deploy docs?", "y")])

    host.allow()
    wait_for_warning("refuses the deploy key")
    host.allow(find_deploy_key(node.zlayer("repo", "deploy", "docs", check=False).stderr))
    node.wait(lambda: not list_warnings(node), "the warning to end")

    site.push({"index.html": "two"}, branch="next")
    type_at_terminal(node, "repo", "add", site.url, "--branch", "next", answers=[("push to next?", "n")], code=1)
    assert [read_repo(node, "docs")[field] for field in ("branch", "state")] == ["main", "up-to-date"]
    host.delete_branch("docs", "main")
    assert "--branch BRANCH" in wait_for_warning("has no branch main")["command"]
    node.zlayer("repo", "add", site.url, "--branch", "next")
    assert (node.get("/"), list_warnings(node)) == ((200, b"two"), [])

    site.run("commit", "--allow-empty", "-m", "\x1b[2J<b>$(id)\x07")
    site.push_ref("HEAD:refs/heads/next")
    run = wait_for_run(node, "docs", site.run("rev-parse", "HEAD"))["run"]
    assert run["subject"] == " [2J<b>$(id) "


@pytest.mark.long
def test_a_run_that_lacks_memory_waits_and_says_so(instance: Instance, tmp_path: Path) -> None:
    set_memory(instance, 960, 700)
    instance.preparation = QUICK_POLLS
    instance.start()
    with ssh_host(tmp_path / "host", instance.space) as host:
        site = add_site(instance, host)
        free_mib = instance.json("node", "ls")[0]["memory_bytes"] // 2**20 - 100
        instance.deploy(
            deployment("big", echo=service(endpoints=[], resources={"reserve": {"memory": f"{free_mib}Mi"}}))
        )
        second = site.push({"index.html": "two"})
        (warning,) = instance.wait(lambda: list_warnings(instance), "the warning")
        assert second in warning["summary"]
        assert "memory" in warning["cause"]
        instance.zlayer("down", "big", "--yes")
        wait_for_run(instance, "docs", second)
        assert instance.get("/") == (200, b"two")
