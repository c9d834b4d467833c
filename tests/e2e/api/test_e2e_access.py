"""The API from another machine: a separate network namespace, the real command line, and TLS with the cluster's CA."""

import json
import subprocess
from collections.abc import Iterator
from html import unescape
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.remote_machine import HERE, THERE, Laptop
from rig.security.issuer import CLIENT, Issuer
from rig.specs import web

pytestmark = pytest.mark.root

ELSEWHERE = "198.51.100.3"  # another address of the node, on which its API does not listen


@pytest.fixture
def laptop(instance: Instance) -> Iterator[Laptop]:
    space = Namespaces()
    try:
        made = Laptop(instance, space)
        instance.extra = ["--api-listen", f"{HERE}", "--metrics-listen", f"{HERE}:9100", "--advertise", HERE]
        instance.start()
        yield made
    finally:
        space.close()


@pytest.mark.smoke
def test_a_laptop_deploys_with_a_token_until_it_is_revoked(instance: Instance, laptop: Laptop, tmp_path: Path) -> None:
    authority = tmp_path / "ca.pem"
    authority.write_text(instance.zlayer("certificate", "ca").stdout)
    token = instance.zlayer("access", "token", "create", "--role", "operator", "--name", "ada").stdout.strip()
    laptop.env = {"ZLAYER_TOKEN": token}
    added = laptop.zlayer("ctx", "add", "lab", f"https://{HERE}", "--ca", str(authority))
    assert added.returncode == 0, added.stderr
    spec = instance.spec_file(web(replicas=1))
    deployed = laptop.zlayer("deploy", str(spec))
    assert deployed.returncode == 0, deployed.stderr
    ran = laptop.zlayer("exec", "shop/web", "--", "echo", "from afar")
    assert (ran.returncode, ran.stdout) == (0, "from afar\n"), ran.stderr
    piped = laptop.zlayer("exec", "-i", "shop/web", "--", "cat", piped="typed there")
    assert piped.stdout == "typed there", piped.stderr
    refused = laptop.zlayer("node", "drain", "node-1")
    assert refused.returncode != 0
    assert "requires the role admin" in refused.stderr
    written = json.loads(instance.zlayer("access", "log", "-o", "json").stdout)
    assert {(one["caller"], one["origin"]) for one in written if one["action"] == "deploy"} == {("ada", THERE)}
    instance.zlayer("access", "revoke", "-", piped=token)
    refused = laptop.zlayer("status")
    assert "the token was revoked" in refused.stderr


def test_clients_without_a_token_are_refused_and_machines_can_join(instance: Instance, laptop: Laptop) -> None:
    assert laptop.curl(f"https://{HERE}:3669/livez")[-3:] == "000"  # curl does not know the CA
    assert laptop.curl(f"https://{HERE}:3669/api/v1/deployments", "-k")[-3:] == "401"
    assert laptop.curl(f"https://{HERE}:3669/api/v1/ca", "-k").startswith("-----BEGIN CERTIFICATE")
    assert laptop.curl(f"http://{HERE}:9100/metrics")[-3:] == "200"
    assert laptop.curl(f"http://{HERE}:9100/readyz")[-3:] == "200"
    assert laptop.curl(f"http://{HERE}:9100/api/v1/deployments")[-3:] == "404"
    assert f"{HERE}:3669" in instance.inside("ss", "-ltn")
    token = instance.zlayer("token", "create").stdout.strip()
    assert "*:3669" in instance.inside("ss", "-ltn")  # joining machines may connect to any address
    instance.inside("ip", "addr", "add", f"{ELSEWHERE}/24", "dev", "cable0")
    assert "only accepts machines that join" in laptop.curl(f"https://{ELSEWHERE}:3669/api/v1/deployments", "-k")
    folder = instance.base / "other"
    words = ["--data-dir", str(folder / "data"), "--run-dir", str(folder / "run"), "--instance", f"{instance.tag}-b"]
    joined = laptop.zlayer("join", token, "--name", "web-2", *words)
    assert joined.returncode == 0, joined.stderr


def test_a_person_signs_in_on_a_laptop_without_a_browser(instance: Instance, laptop: Laptop, tmp_path: Path) -> None:
    issuer = Issuer(tmp_path, HERE)
    with issuer.serving(instance.space.socket):
        registered = ["--client-id", CLIENT[0], "--issuer", issuer.url, "--issuer-ca", str(issuer.ca)]
        added = instance.zlayer("sign-in", "add", "keycloak", *registered, piped=CLIENT[1])
        assert added.stdout == f"https://{HERE}:3669/auth/callback\n"
        instance.zlayer("sign-in", "grant", "group:ops", "--role", "operator")
        command = instance.zlayer("ctx", "invite", "prod", "--sign-in").stdout.split()
        signing_in = laptop.spawn(*command[1:], stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        assert signing_in.stderr is not None
        assert signing_in.stderr.readline() == b"Open this page to sign in:\n"
        page = laptop.curl(signing_in.stderr.readline().decode().strip(), "-kL")
        assert "Sign in the command line as ada@example.com?" in page
        laptop.curl(unescape(page.partition('<a href="')[2].partition('"')[0]))
        out, err = signing_in.communicate(timeout=60)
        assert out == b"prod: you are ada@example.com there (operator)\n", err
        deployed = laptop.zlayer("deploy", str(instance.spec_file(web(replicas=1))))
        assert deployed.returncode == 0, deployed.stderr
        instance.zlayer("sign-in", "rm", "keycloak", "--yes")
        refused = laptop.zlayer("status")
        assert "your rights have changed since you signed in" in refused.stderr
