"""`zlayer notify` against the real API and store, and receivers that speak the real protocols."""

import json
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.control.control_plane import ControlPlane, serving
from rig.observability.receivers import MailReceiver, WebReceiver

from zlayer.base.ca_bundles import shared_tls_context
from zlayer.model.editions import EditionRecord
from zlayer.model.storage.lineage_core import Lineage
from zlayer.store import CLUSTER

PASSWORD = "s3cret-Horse"


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ControlPlane]:
    async with serving(tmp_path, controllers=False) as api:
        await api.tables.edition.put(CLUSTER, EditionRecord(edition=2))
        await api.until(lambda: api.cache.snapshot(api.tables.edition))
        yield api


def bound() -> socket.socket:
    channel = socket.socket()
    channel.bind(("127.0.0.1", 0))
    return channel


async def test_a_webhook_gets_json_over_https(
    api: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with WebReceiver(bound(), tmp_path) as hook:
        monkeypatch.setenv("SSL_CERT_FILE", str(hook.authority))
        shared_tls_context.cache_clear()
        try:
            added = await api.zlayer("notify", "add", "hook", f"https://localhost:{hook.port}/T0ken")
            assert (added.code, "localhost gets messages" in added.out) == (0, True), added
            sent = await api.zlayer("notify", "test", "hook")
            assert (sent.code, "sent in" in sent.out) == (0, True), sent
        finally:
            shared_tls_context.cache_clear()
        ((method, path, headers, body),) = hook.requests
        assert (method, path, headers["Content-Type"]) == ("POST", "/T0ken", "application/json")
        assert json.loads(body)["title"] == "Test message from zlayer"


@pytest.mark.long
async def test_ntfy_gets_a_message_and_its_refusal_is_reported_without_the_topic(api: ControlPlane) -> None:
    with WebReceiver(bound()) as ntfy:
        address = f"ntfy://someone:{PASSWORD}@127.0.0.1:{ntfy.port}/T0pic"
        refused = await api.zlayer("notify", "add", "phone", address)
        assert (refused.code, PASSWORD in refused.out + refused.err, "history" in refused.err) == (2, False, True)
        added = await api.zlayer("notify", "add", "phone", stdin=f"{address}\r\n".encode())
        assert added.out.startswith("phone: ntfy gets messages"), added
        assert (await api.zlayer("notify", "test", "phone")).code == 0
        assert (ntfy.messages[0]["topic"], ntfy.messages[0]["title"]) == ("T0pic", "Test message from zlayer")
        ntfy.status = 403
        failed = await api.zlayer("notify", "test", "phone")
        assert (failed.code, "403" in failed.err, "T0pic" in failed.err) == (1, True, False), failed
        ntfy.status = 200
        assert (await api.zlayer("keys", "rotate")).code == 0
        assert (await api.zlayer("notify", "test", "phone")).code == 0  # the address was encrypted again
        listed = await api.zlayer("notify", "ls", "-o", "json")
        stored = b"".join(item.value for item in (await api.store.range("notices/")).items)
        for text in (listed.out, stored.decode(errors="replace")):
            assert "T0pic" not in text
            assert PASSWORD not in text


async def test_mail_arrives_with_its_lines(api: ControlPlane) -> None:
    with MailReceiver() as server:
        address = (
            f"mailto://zlayer:{PASSWORD}%40%2F%23@127.0.0.1:{server.port}?from=zlayer@example.com&to=ops@example.com"
        )
        added = await api.zlayer("notify", "add", "mail", stdin=address.encode())
        assert added.code == 0, added
        sent = await api.zlayer("notify", "test", "mail")
        assert sent.code == 0, sent
        ((subject, text),) = server.mails
        assert (subject, "can send messages to mail" in text) == ("Test message from zlayer", True)


async def test_a_mail_password_that_is_not_encoded_is_refused(api: ControlPlane) -> None:
    for password in ("p@ss", "p/ss", "12#4", "p?ss"):
        address = f"mailto://ada:{password}@127.0.0.1:1?to=ops@example.com"
        refused = await api.zlayer("notify", "add", "mail", stdin=address.encode())
        assert (refused.code, "write @ as %40" in refused.err, password in refused.err) == (1, True, False), refused


async def test_a_heartbeat_calls_its_url(api: ControlPlane) -> None:
    with WebReceiver(bound()) as monitor:
        added = await api.zlayer("notify", "add", "--heartbeat", f"http://127.0.0.1:{monitor.port}/ping")
        assert "heartbeat: 127.0.0.1 is called every 5 minutes" in added.out, added
        assert (await api.zlayer("notify", "test", "heartbeat")).code == 0
        assert [(method, path) for method, path, _, _ in monitor.requests] == [("GET", "/ping")]
        assert (await api.zlayer("notify", "rm", "-y", "heartbeat")).code == 0
        assert (await api.zlayer("notify", "ls", "-o", "json")).out == "[]\n"


async def test_an_older_node_in_the_cluster_delays_messages(api: ControlPlane) -> None:
    await api.tables.edition.put(CLUSTER, EditionRecord(edition=1))
    await api.until(lambda: api.cache.snapshot(api.tables.edition)[CLUSTER,].value.edition == 1)
    refused = await api.zlayer("notify", "add", "--heartbeat", "http://127.0.0.1:1/")
    assert (refused.code, "zlayer upgrade" in refused.err) == (1, True), refused


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["phone", "bogus://x"], "bogus:// is unknown"),
        (["phone", "example.com"], "does not begin with"),
        (["Phone!", "json://localhost"], "is no name"),
        (["beat", "--heartbeat", "ntfy://x"], "must begin with https://"),
        (["https://example.com"], "a name comes before"),
    ],
)
async def test_a_wrong_address_or_name_is_refused(api: ControlPlane, words: list[str], text: str) -> None:
    refused = await api.zlayer("notify", "add", *words)
    assert (refused.code != 0, text in refused.err) == (True, True), refused
    assert (await api.store.range("notices/")).items == ()


async def test_a_rehearsal_sends_no_test_message(api: ControlPlane) -> None:
    await api.cache.write(api.tables, (), [api.tables.lineage.op_put(CLUSTER, Lineage(is_rehearsal=True))])
    with WebReceiver(bound()) as hook:
        await api.zlayer("notify", "add", "hook", f"http://127.0.0.1:{hook.port}/hook")
        refused = await api.zlayer("notify", "test", "hook")
        assert (refused.code, "a rehearsal sends no" in refused.err, hook.requests) == (1, True, [])
