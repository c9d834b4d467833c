"""A private image is pulled only with the pull secret that the service names."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.parse import quote

import pytest
from rig.images import registry_storage, start_registry
from rig.instance import Instance
from rig.specs import web

pytestmark = pytest.mark.root

GUARDED = "127.0.0.1:3677"
PASSWORD = "s3cret:pw"
HTPASSWD = "user:$2b$04$x1BdkMPes/xSXrV.Xno4huwowiCNTSi9xLKzKc8bayFG6g./FiHwS\n"  # bcrypt of that password


def private(deadline: str = "30s") -> str:
    """Return `shop` with its image from the private registry."""
    open_image = "{name: 127.0.0.1:3675/zlayer/web:v1}"
    guarded = f"{{name: {GUARDED}/zlayer/web:v1, pull_secret: team-pull}}"
    text = web(replicas=1, deadline=deadline)
    assert open_image in text
    return text.replace(open_image, guarded)


@contextmanager
def guarded_registry(node: Instance) -> Iterator[None]:
    """Run a registry with the example images that requires a password."""
    passwords = node.base / "htpasswd"
    passwords.write_text(HTPASSWD)
    passwords.chmod(0o644)
    auth = f"auth: {{htpasswd: {{realm: zt, path: {passwords}}}}}\n"
    enter = node.space.enter([])
    registry = start_registry(registry_storage(), node.base / "guarded.yml", GUARDED, enter, extra=auth)
    try:
        node.wait(lambda: _listens(node), "the guarded registry to listen")
        yield
    finally:
        registry.terminate()
        try:
            registry.wait(timeout=10)
        except subprocess.TimeoutExpired:
            registry.kill()
            registry.wait()


def _listens(node: Instance) -> bool:
    host, _, port = GUARDED.partition(":")
    try:
        node.space.connect(host, int(port)).close()
    except OSError:
        return False
    return True


def login(node: Instance, password: str) -> int:
    """Call the API like `zlayer login --secret team-pull`; return the status."""
    body = json.dumps({"username": "user", "password": password, "secret": "team-pull"})
    return node.api("PUT", f"/api/v1/registries/{quote(GUARDED, safe='')}/login", body).status


def test_a_private_image_is_pulled_only_with_its_pull_secret(node: Instance) -> None:
    with guarded_registry(node):
        missing = node.deploy(private(deadline="3s"), check=False)
        assert missing.returncode == 1
        assert "pull_secret team-pull does not exist" in missing.stderr
        assert f"zlayer login --secret team-pull --username USER --password-stdin {GUARDED}" in missing.stderr
        node.zlayer("down", "shop")
        assert login(node, "wrong") == 403
        assert login(node, PASSWORD) == 204
        node.deploy(private())
        assert node.get("/")[0] == 200
        assert "pulled" in node.zlayer("events", "shop").stdout
        mistyped = node.deploy(private().replace("team-pull", "taem-pull"))  # the image is stored already
        assert "warning: web: its pull_secret taem-pull does not exist" in mistyped.stderr
        refused = node.zlayer("images", "pull", f"{GUARDED}/zlayer/web:v1", check=False)
        assert refused.returncode == 1  # a pull secret is not a login of the node
    files = [path for path in node.data.rglob("*") if path.is_file()]
    assert files
    assert not [path for path in files if PASSWORD.encode() in path.read_bytes()]
