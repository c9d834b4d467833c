"""`zlayer ship` builds with buildah, sends what the node lacks, and deploys."""

import os
import subprocess
from pathlib import Path

import pytest
from rig.cli.builder_node import usual_weight
from rig.cli.busybox_project import DOCKERFILE, write_project
from rig.control.pebble import Pebble
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    return write_project(tmp_path, monkeypatch)


def ship(node: Instance, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = node.zlayer("ship", str(Path.cwd()), "--builder", "buildah", *words, check=False)
    assert done.returncode == code, done
    return done


def git(folder: Path, *words: str) -> str:
    identity = ["-c", "user.name=a", "-c", "user.email=a@example.com"]
    command = ["git", *identity, "-C", str(folder), *words]
    return subprocess.run(command, capture_output=True, text=True, check=True, env=dict(os.environ)).stdout.strip()


@pytest.mark.long
def test_a_folder_with_a_dockerfile_is_served(node: Instance, shop: Path) -> None:
    first = ship(node)
    assert node.get("/") == (200, b"one")
    steps = [line.split()[0] for line in first.stderr.splitlines()]
    assert [step for step in steps if "/" not in step] == ["target", "built", "sent", "deployed", "wrote"], first
    assert "build: ." in (shop / "zlayer.yaml").read_text()

    again = ship(node)
    assert "no new layers; 2 were there\n" in again.stderr
    assert "unchanged shop revision 1" in again.stderr
    assert again.stdout == first.stdout

    git(shop, "init", "-q")
    git(shop, "add", ".")
    git(shop, "commit", "-qm", "a")
    (shop / "www" / "index.html").write_text("two")
    changed = ship(node)
    assert "sent      1 new layer, " in changed.stderr
    assert node.get("/") == (200, b"two")
    history = node.json("rollout", "history", "shop")
    assert [entry["note"] for entry in history] == [f"{git(shop, 'rev-parse', '--short', 'HEAD')}+changes", ""]


@pytest.mark.long
def test_the_site_has_its_certificate_when_ship_ends(instance: Instance, shop: Path) -> None:
    with Pebble(enter=instance.space.enter, http=8080, tls=8443) as authority:
        instance.extra += ["--https-port", "8443", "--acme-agree-terms", "--acme-contact", "ops@example.com"]
        instance.extra += ["--acme-directory", authority.directory, "--acme-ca-bundle", authority.ca_bundle]
        instance.start()
        done = ship(instance, "--host", "www.shop.test")
        assert done.stdout == "https://www.shop.test:8443/\n"
        assert "warning" not in done.stderr
        assert {certificate["state"] for certificate in instance.json("certificate", "ls")} == {"ok"}


ADDRESS = "203.0.113.7"  # exists only in the instance's own network


def start_at(instance: Instance, authority: Pebble, address: str) -> None:
    instance.inside("ip", "address", "add", f"{address}/32", "dev", "lo")
    instance.extra += ["--https-port", "8443", "--advertise", address, "--acme-agree-terms"]
    instance.extra += ["--acme-directory", authority.directory, "--acme-ca-bundle", authority.ca_bundle]
    instance.start()


@pytest.mark.long
def test_without_a_name_the_site_gets_https_at_the_servers_address(instance: Instance, shop: Path) -> None:
    with Pebble(enter=instance.space.enter, http=8080, tls=8443) as authority:
        start_at(instance, authority, ADDRESS)
        done = ship(instance)
        assert done.stdout == f"https://{ADDRESS}:8443/\n"
        assert "warning" not in done.stderr
        (root := instance.base / "root.pem").write_text(authority.root_pem())
        assert instance.inside("curl", "-sS", "--noproxy", "*", "--cacert", str(root), done.stdout.strip()) == "one"
        assert instance.get("/", host=ADDRESS) == (200, b"one")
        assert ship(instance).stdout == done.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("address", "reason"),
    [(ADDRESS, f"its certificate: {ADDRESS}: http-01: "), ("192.168.7.7", "no public IP address")],
)
def test_an_address_without_a_certificate_gets_plain_http_and_the_reason(
    instance: Instance, shop: Path, address: str, reason: str
) -> None:
    with Pebble(enter=instance.space.enter, http=9, tls=9) as authority:  # as behind a firewall
        start_at(instance, authority, address)
        done = ship(instance)
        assert done.stdout == f"http://{address}:8080/\n"
        assert reason in done.stderr
        assert instance.inside("curl", "-sS", "--noproxy", "*", done.stdout.strip()) == "one"


def test_a_failed_build_deploys_nothing(node: Instance, shop: Path) -> None:
    (shop / "Dockerfile").write_text(f"{DOCKERFILE}COPY missing /\n")
    done = ship(node, code=1)
    assert "missing" in done.stderr
    assert "nothing was deployed" in done.stderr
    assert not (shop / "zlayer.yaml").exists()
    assert node.json("get", "deployments") == []


PIPEFAIL = """\
SHELL ["/bin/busybox", "sh", "-o", "pipefail", "-c"]
RUN /bin/busybox cat /missing | /bin/busybox sort
"""


@pytest.mark.parametrize(
    ("steps", "expected"),
    [
        (PIPEFAIL, "can't open '/missing'"),
        pytest.param("COPY --link www /copy\n", "does not know a flag of `COPY --link …`", marks=pytest.mark.long),
        pytest.param("COPY <<EOF /a\nb\nEOF\n", "does not know here-documents (`COPY <<EOF`)", marks=pytest.mark.long),
    ],
)
def test_a_failed_step_is_explained(shared: Instance, shop: Path, steps: str, expected: str) -> None:
    (shop / "Dockerfile").write_text(DOCKERFILE + steps)
    stderr = ship(shared, code=1).stderr
    assert expected in stderr
    assert ("try: buildah 1." in stderr) == ("does not know" in expected)


@pytest.mark.parametrize("builder", ["buildah", pytest.param("node-1", marks=pytest.mark.long)])
def test_the_dockerfiles_health_check_applies(node: Instance, shop: Path, builder: str) -> None:
    check = 'HEALTHCHECK --interval=1s CMD ["/bin/busybox", "cp", "/www/index.html", "/www/checked"]\n'
    (shop / "Dockerfile").write_text((shop / "Dockerfile").read_text() + check)
    (shop / "compose.yaml").write_text("services: {web: {build: ., ports: ['8080:8080']}}")
    node.zlayer("node", "label", "node-1", "builder=yes")
    with usual_weight(node.tag):
        ship(node, "--builder", builder)
    assert node.get("/checked") == (200, b"one")
