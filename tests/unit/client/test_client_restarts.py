"""A server that restarts at any request after it accepted a revision does not fail the deploy."""

import socketserver
import threading
import time
from http.server import BaseHTTPRequestHandler

import msgspec
import pytest

from zlayer.cli.app.deploy import follow_deploy
from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.client import restarts
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import UnreachableError
from zlayer.model.api import DeploymentDetails, DeploymentProgress, Verdict

ACCEPTED = DeploymentDetails(
    name="shop",
    status="ready",
    services=(),
    created_at=0.0,
    updated_at=0.0,
    revision=2,
    is_changed=True,
    is_settled=True,
)
READS = ["watch", "events", "watch", "certificates"]


class Restarting(BaseHTTPRequestHandler):
    """Fails the requests whose numbers are in the server's `failures`, with that status or by closing."""

    def do_GET(self):
        server, read = self.server, self.path.partition("?")[0].rpartition("/")[2]
        status = server.failures.get(server.requests, 200)
        server.requests += 1
        if status is None:
            return
        verdict = Verdict(state="good" if server.answered else "waiting")
        state = DeploymentProgress(deployment=msgspec.structs.replace(ACCEPTED, verdict=verdict), services=())
        if status == 200:
            server.answered.append(read)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(msgspec.json.encode(state if read == "watch" else []) + b"\n")


@pytest.fixture
def server(tmp_path):
    with socketserver.UnixStreamServer(str(tmp_path / "s"), Restarting) as server:
        server.requests, server.answered = 0, []
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("number", range(len(READS)))
def test_a_deploy_succeeds_after_a_restart_at_any_read(server, number, capsys):
    server.failures = {number: None, number + 1: 503}
    follow_deploy(ApiClient(server.server_address), ACCEPTED, timeout_s=30)
    assert capsys.readouterr().out == "shop revision 2 is ready\n"
    assert server.answered == READS


@pytest.mark.parametrize(("timeout_s", "max_restart_s"), [(0.3, 30), (None, 0.3)])
def test_the_wait_for_a_restart_ends(tmp_path, monkeypatch, timeout_s, max_restart_s):
    monkeypatch.setattr(restarts, "MAX_RESTART_S", max_restart_s)
    client, started_at = ApiClient(str(tmp_path / "missing")), time.monotonic()
    with pytest.raises(UnreachableError), client.restarts.tolerate(timeout_s):
        client.get("/api/v1/events", list)
    assert 0.3 <= time.monotonic() - started_at < 20


def test_a_read_after_the_deploy_fails_at_once(server):
    client, server.failures = ApiClient(server.server_address), {len(READS): None}
    follow_deploy(client, ACCEPTED)
    with pytest.raises(UnreachableError):
        client.get("/api/v1/events", list)


def test_a_key_that_expires_during_the_wait_does_not_end_the_deploy(capsys):
    with pytest.raises(ApiError), continues_after_interrupt("shop", "zlayer status shop"):
        raise ApiError(401, {"message": "the token has expired"})
    assert "shop continues anyway. With a valid key: zlayer status shop" in capsys.readouterr().err
