"""The client's wheel on another machine, which gets access with the command that the node prints."""

import os
import pty
import shlex
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from rig.cli.client_install import install_client
from rig.images import PORT
from rig.instance import Instance
from rig.namespaces import Namespaces, need
from rig.remote_machine import HERE, Laptop
from rig.security.issuer import PULL_REQUEST, REQUEST_SECRET, Issuer
from rig.specs import web
from rig.waiting import DEADLINE_S

pytestmark = pytest.mark.root


@pytest.fixture(scope="module")
def laptop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Laptop]:
    """A laptop that has deployed `shop`."""
    space = Namespaces()
    try:
        with Instance() as node:
            made = Laptop(node, space, str(install_client(tmp_path_factory.mktemp("laptop"))))
            node.extra = ["--api-listen", HERE]
            node.start()
            pasted = shlex.split(node.zlayer("ctx", "invite", "lab").stdout)
            assert pasted[:4] == ["zlayer", "ctx", "add", "lab"]
            _done(made, *pasted[1:])
            _done(made, "deploy", str(node.spec_file(web(replicas=1))))
            yield made
    finally:
        space.close()


def _done(laptop: Laptop, *argv: str) -> str:
    done = laptop.zlayer(*argv)
    assert done.returncode == 0, done
    return done.stdout


def _until(descriptor: int, text: bytes) -> bytes:
    """Read until the text arrives; return everything read."""
    seen, deadline = b"", time.monotonic() + DEADLINE_S
    while text not in seen:
        assert time.monotonic() < deadline, seen
        seen += os.read(descriptor, 4096)
    return seen


@pytest.mark.long
def test_a_shell_at_a_terminal(laptop: Laptop) -> None:
    ours, theirs = pty.openpty()
    shell = laptop.spawn("exec", "-it", "shop/web", "--", "sh", stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    try:
        _until(ours, b" ")
        for key in "echo $((40+2))\n":  # typed character by character
            os.write(ours, key.encode())
        _until(ours, b"42")
        os.write(ours, b"exit 9\n")
        assert shell.wait(DEADLINE_S) == 9
    finally:
        shell.kill()
        shell.wait()
        os.close(ours)


@pytest.mark.long
def test_logs_are_followed(laptop: Laptop) -> None:
    following = laptop.spawn("logs", "shop/web", "-f", "-n", "0", stdout=subprocess.PIPE)
    assert following.stdout is not None
    try:
        deadline = time.monotonic() + DEADLINE_S
        os.set_blocking(following.stdout.fileno(), False)
        # repeated: lines printed before the command follows the log are not shown
        while not (line := following.stdout.read()):
            assert time.monotonic() < deadline
            _done(laptop, "exec", "shop/web", "--", "sh", "-c", "echo from afar > /proc/1/fd/1")
        assert b"from afar\n" in line
    finally:
        following.send_signal(signal.SIGINT)
        assert following.wait(DEADLINE_S) == 130
        following.stdout.close()


def test_files_are_copied_both_ways(laptop: Laptop, tmp_path: Path) -> None:
    (tmp_path / "there").mkdir()
    (tmp_path / "there/page").write_bytes(b"hello\n" * 500_000)
    (tmp_path / "there/link").symlink_to("page")
    _done(laptop, "cp", str(tmp_path / "there"), "shop/web:/tmp/")
    _done(laptop, "cp", "shop/web:/tmp/there", str(tmp_path / "back"))
    assert (tmp_path / "back/page").read_bytes() == b"hello\n" * 500_000
    assert (tmp_path / "back/link").readlink() == Path("page")


def test_a_port_is_forwarded(laptop: Laptop) -> None:
    forwarding = laptop.spawn("port-forward", "shop/web", "0:8080", stdout=subprocess.PIPE)
    assert forwarding.stdout is not None
    try:
        place = forwarding.stdout.readline().decode().split()[0]
        assert laptop.curl(f"http://{place}/").endswith("200")
    finally:
        forwarding.kill()
        forwarding.wait()
        forwarding.stdout.close()


def _push(laptop: Laptop, archive: Path, *options: str) -> tuple[int, str, str]:
    with archive.open("rb") as piped:
        pushing = laptop.spawn(*options, "push", "-", stdin=piped, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    out, err = pushing.communicate(timeout=DEADLINE_S)
    return pushing.returncode, out.decode(), err.decode()


def test_an_image_can_be_pushed_with_the_deployer_role(laptop: Laptop, tmp_path: Path) -> None:
    node = laptop.node
    archive = tmp_path / "web.tar"
    source, target = f"docker://127.0.0.1:{PORT}/zlayer/web:v1", f"docker-archive:{archive}:lab.test/web:v7"
    node.inside(need("skopeo", "skopeo"), "--insecure-policy", "copy", "-q", "--src-tls-verify=false", source, target)
    pasted = shlex.split(node.zlayer("ctx", "invite", "see", "--role", "reader").stdout)
    _done(laptop, *pasted[1:], "--no-use")
    code, _, err = _push(laptop, archive, "--context", "see")  # refused during the upload
    assert (code, "requires the role deployer" in err) == (1, True), err
    code, out, err = _push(laptop, archive)
    assert (code, out.split()[:1]) == (0, ["lab.test/web:v7"]), err
    assert "lab.test/web:v7" in _done(laptop, "images", "ls", "-o", "name").split()


def test_a_ci_job_deploys_without_a_stored_secret(laptop: Laptop, tmp_path: Path) -> None:
    node, issuer, archive = laptop.node, Issuer(tmp_path, HERE), tmp_path / "web.tar"
    source, target = f"docker://127.0.0.1:{PORT}/zlayer/web:v1", f"docker-archive:{archive}:zlayer.local/shop/web:1"
    node.inside(need("skopeo", "skopeo"), "--insecure-policy", "copy", "-q", "--src-tls-verify=false", source, target)
    with issuer.serving(node.space.socket):
        trusted = ["access", "trust", "add", "github", "acme/shop", "--deployment", "shop", "--issuer", issuer.url]
        workflow = yaml.safe_load(node.zlayer(*trusted, "--issuer-ca", str(issuer.ca)).stdout)
        laptop.env = {
            "ZLAYER_SERVER": workflow["jobs"]["deploy"]["steps"][1]["with"]["server"],
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"{issuer.url}/token",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": REQUEST_SECRET,
            "SSL_CERT_FILE": str(issuer.ca),
        }
        try:
            code, out, err = _push(laptop, archive)
            assert (code, out.split()[:1]) == (0, ["zlayer.local/shop/web:1"]), err
            spec = web(replicas=1).replace(f"127.0.0.1:{PORT}/zlayer/web:v1", "zlayer.local/shop/web:1")
            assert "is ready" in _done(laptop, "deploy", str(node.spec_file(spec)))
            issuer.job = PULL_REQUEST
            refused = laptop.zlayer("deploy", str(node.spec_file(spec)))
            assert (refused.returncode, "refs/pull/7/merge" in refused.stderr) == (1, True), refused
        finally:
            laptop.env = {}
    assert "github:acme/shop" in node.zlayer("rollout", "history", "shop").stdout


@pytest.mark.long
def test_the_wheel_installs_from_the_package_index(laptop: Laptop, tmp_path: Path) -> None:
    """Installs the libraries from the package index, without a compiler."""
    before, laptop.command = laptop.command, (str(install_client(tmp_path, is_whole=True)),)
    try:
        _done(laptop, "deploy", str(laptop.node.spec_file(web(replicas=2))))
    finally:
        laptop.command = before
