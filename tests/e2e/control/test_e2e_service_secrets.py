"""Secrets of services: granted ones arrive, a bad value is rolled back, and no other place contains them."""

import base64
import contextlib
import http.client
import json
import random
import secrets
import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.node.containerd import Containerd
from rig.specs import web

pytestmark = pytest.mark.root

FILES = "[{target: /run/key, secret: tls/key, mode: 0440}, {target: /etc/motd, content: 'hello ${S:tls/key}'}]"
ENV = '{DB_PASSWORD: $S:db-password, OF_NODE: $E:OF_NODE, URL: "db://${E:OF_NODE}:${S:db-password}@db"}'
ANSWERS = (
    *("deployments", "deployments/shop", "deployments/shop/status", "deployments/shop/spec", "secrets", "node"),
    *("deployments/shop/services/web", "deployments/shop/services/web/replicas", "events?limit=1000"),
)


def with_secrets(env: str = ENV) -> str:
    """Return `shop` with each way to use a secret."""
    return web(replicas=1).replace("    image:", f"    env: {env}\n    files: {FILES}\n    image:", 1)


def seen(node: Instance, command: str) -> str:
    """Run a shell command in the service and return its output."""
    return node.zlayer("exec", "shop/web", "--", "sh", "-c", command).stdout


def uses_secrets(node: Instance, disks: Iterable[Path]) -> None:
    """Use a secret from creation to removal; no output shows its value, and no file below `disks` contains it."""
    first, second, key, of_node = values = [secrets.token_hex(12) for _ in range(4)]
    (node.config / "workload.env").write_text(f"OF_NODE={of_node}\n")
    done = [node.deploy(with_secrets(), check=False)]
    assert done[0].returncode == 1
    assert "zlayer secret set db-password --grant shop; zlayer secret set tls/key --grant shop" in done[0].stderr
    done.append(node.zlayer("secret", "set", "db-password", piped=f"{first}\n"))
    done.append(node.zlayer("secret", "set", "tls/key", "--grant", "shop", "--raw", piped=f"{key}\n"))
    done.append(node.deploy(with_secrets(), check=False))
    assert "zlayer secret grant db-password shop" in done[-1].stderr
    done.append(node.zlayer("secret", "grant", "db-password", "shop"))
    done.append(node.deploy(with_secrets()))
    shown = seen(node, "echo $DB_PASSWORD $OF_NODE $URL; cat /run/key /etc/motd; stat -c %a /run/key")
    assert shown == f"{first} {of_node} db://{of_node}:{first}@db\n{key}\nhello {key}\n440\n"

    done.append(node.zlayer("secret", "rotate", "db-password", piped=second))
    assert "shop/web" in done[-1].stdout
    echo = ("exec", "shop/web", "--", "sh", "-c", "echo $DB_PASSWORD")  # fails in an old replica that is just ending
    node.wait(lambda: node.zlayer(*echo, check=False).stdout == f"{second}\n", "the new value")
    done.append(node.zlayer("keys", "rotate"))
    done.append(node.zlayer("secret", "rm", "-y", "db-password", check=False))
    assert (done[-1].returncode, "shop/web" in done[-1].stderr) == (1, True)

    plan = node.zlayer("plan", str(node.spec_file(with_secrets().replace("hello", "bye"))), check=False)
    assert (plan.returncode, "files" in plan.stdout) == (3, True)
    done.append(plan)
    for words in (
        ["why", "shop/web"],
        ["describe", "shop/web"],
        ["status", "shop"],
        ["events"],
        ["secret", "ls"],
        ["logs", "shop/web"],
    ):
        done.append(node.zlayer(*words))
    answers = [node.api("GET", f"/api/v1/{path}") for path in ANSWERS] + [node.api("GET", "/metrics")]
    assert {answer.status for answer in answers} == {200}
    texts = {"output": "".join(one.stdout + one.stderr for one in done).encode(), "log": node.log.read_bytes()}
    texts |= {f"answer {number}": answer.body for number, answer in enumerate(answers)}
    texts |= {str(path): text for path, text in contents((*disks, node.data))}
    texts |= {str(path): text for path, text in command_lines()}
    assert str(node.data / "store.sqlite") in texts
    assert [name for name, text in texts.items() if any(trace in text for trace in traces_of(values))] == []


def traces_of(values: Iterable[str]) -> list[bytes]:
    """Return the values in plain text and in Base64 at each of the three possible offsets."""
    found = []
    for value in values:
        found.append(value.encode())
        found += [base64.b64encode(b"?" * shift + value.encode())[4:-4] for shift in range(3)]
    return found


def contents(folders: Iterable[Path]) -> Iterator[tuple[Path, bytes]]:
    """Yield every readable file below the folders."""
    for folder in folders:
        for path in folder.rglob("*"):
            with contextlib.suppress(OSError):
                if path.is_file() and not path.is_symlink():
                    yield path, path.read_bytes()


def command_lines() -> Iterator[tuple[Path, bytes]]:
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # the process has exited
            yield path, path.read_bytes()


def test_only_its_service_can_read_a_secret(shared: Instance) -> None:
    uses_secrets(shared, ())


@pytest.mark.long
def test_containerd_stores_no_secret(instance: Instance, daemon: Containerd) -> None:
    instance.extra += ["--runtime", "containerd"]
    instance.start()
    uses_secrets(instance, [daemon.socket.parent])


@pytest.mark.long
@pytest.mark.release
def test_a_bad_value_is_rolled_back(shared: Instance) -> None:
    shared.zlayer("secret", "set", "db-password", "--grant", "shop", piped="good")
    command = '{entrypoint: [sh, -c, "test $DB_PASSWORD = good && exec httpd -f -p 8080 -h /www"]}'
    text = web(replicas=1, deadline="3s").replace(
        "    image:", f"    env: {{DB_PASSWORD: $S:db-password}}\n    command: {command}\n    image:", 1
    )
    shared.deploy(text)
    shared.zlayer("secret", "rotate", "db-password", piped="bad")
    shared.wait(lambda: "failed, back to" in shared.zlayer("events", "shop").stdout, "the way back")
    assert shared.get("/")[0] == 200
    assert seen(shared, "echo $DB_PASSWORD") == "good\n"


@pytest.mark.long
@pytest.mark.timeout(400)
def test_each_new_value_is_rolled_out_once_even_if_the_server_is_killed(node: Instance) -> None:
    """A value written before the kill reaches the service; one that was not leaves no trace."""
    chance = random.Random(13)
    node.zlayer("secret", "set", "db-password", "--grant", "shop", piped="value-0")
    node.deploy(web(replicas=1).replace("    image:", "    env: {DB_PASSWORD: $S:db-password}\n    image:", 1))
    value, version = "value-0", 1
    for turn in range(1, 21):
        body = json.dumps({"text": f"value-{turn}"})
        writing = threading.Thread(target=put, args=(node, body))
        writing.start()
        time.sleep(chance.uniform(0, 0.2))
        node.kill_server()
        writing.join()
        node.start()
        if node.json("secret", "ls")[0]["version"] > version:
            value, version = f"value-{turn}", version + 1
        node.wait(lambda: seen(node, "echo $DB_PASSWORD") == f"{value}\n", value)  # noqa: B023 - awaited here
    assert version > 5
    assert node.json("get", "deployments")[0]["revision"] == version


def put(node: Instance, body: str) -> None:
    with contextlib.suppress(OSError, http.client.HTTPException):  # the server is killed during the request
        node.api("PUT", "/api/v1/secrets/db-password", body)
