"""`http3: true` of a deployment file on a whole node, with Debian 13's curl."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root

CURL = Path(__file__).parents[3] / "build" / "debian13" / "bin" / "curl"
HOST = "www.test"
PORT = 8443
HOLD_PORT = f"import socket, sys; s = socket.socket(type=2); s.bind(('', {PORT})); print(flush=True); sys.stdin.read()"
ENDPOINT = {"name": "web", "protocol": "https", "port": 8080, "host": HOST, "expose": "public", "listen": PORT}
ONLY_TCP = f"table inet strict {{ chain input {{ type filter hook input priority 0; udp dport {PORT} drop; }}; }}"


def head_of(node: Instance, *options: str) -> str:
    """Return the head of the site's response; empty if the request fails."""
    assert CURL.exists(), "Debian 13's curl is missing: make setup-debian13"
    argv = [str(CURL), "-sk", "-D", "-", "-o", "/dev/null", "-m", "5", "--noproxy", "*", *options]
    argv += ["--connect-to", "::127.0.0.2:", f"https://{HOST}:{PORT}/"]  # the answer must come from this address, too
    return subprocess.run(node.space.enter(argv), capture_output=True, text=True, timeout=20, check=False).stdout


def test_http3_is_served_as_soon_as_its_port_is_free(shared: Instance) -> None:
    argv = shared.space.enter([sys.executable, "-c", HOLD_PORT])
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        other.stdout.readline()
        shared.deploy(deployment("shop", web=service(endpoints=[{**ENDPOINT, "http3": True}])))
        shared.wait(lambda: head_of(shared).startswith("HTTP/2 200"), "the site over TCP")
        assert "alt-svc" not in head_of(shared)
        reason = f"port {PORT}/udp: Address already in use"
        assert reason in shared.json("get", "node")["checks"]["HTTP/3"]
        shared.wait(lambda: reason in shared.zlayer("status", check=False).stdout, "the reason in the status")
    shared.wait(lambda: f'alt-svc: h3=":{PORT}"' in head_of(shared), "the announcement")
    assert head_of(shared, "--http3-only").startswith("HTTP/3 200")
    assert "HTTP/3" not in shared.json("get", "node")["checks"]


@pytest.mark.long  # waits for the node's next repair of the network
def test_a_firewall_that_drops_only_udp_is_reported(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service(endpoints=[{**ENDPOINT, "http3": True}])))
    shared.wait(lambda: head_of(shared, "--http3-only").startswith("HTTP/3 200"), "the site over HTTP/3")
    subprocess.run(shared.space.enter(["nft", "-f", "-"]), input=ONLY_TCP, text=True, check=True)
    try:
        shared.wait(lambda: "public ports" in shared.json("get", "node")["checks"], "the node's check")
        argv = shared.space.enter([sys.executable, "-m", "zlayer", "doctor", "--data-dir", str(shared.data)])
        env = {**os.environ, "ZLAYER_RUN_DIR": str(shared.run)}
        assert f"{PORT}/udp" in subprocess.run(argv, env=env, capture_output=True, text=True, check=False).stdout
    finally:
        subprocess.run(shared.space.enter(["nft", "delete", "table", "inet", "strict"]), check=True)
