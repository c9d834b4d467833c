"""HTTP/3 with Debian 13's curl, whose QUIC is OpenSSL's."""

import asyncio
import random
import subprocess
from pathlib import Path

import pytest
from rig.node.dataplane.h3_client import HOST, serve_h3, with_http3
from rig.node.dataplane.proxy import Message, Plane, backend, http_backend, ok, route
from rig.node.dataplane.tls import Authority, pem_file

from zlayer.model.edge.http_rules import HttpRules
from zlayer.model.security.certificates import NodeCertificates

pytestmark = pytest.mark.root
CURL = Path(__file__).parents[5] / "build" / "debian13" / "bin" / "curl"


async def test_curl_uploads_downloads_and_follows_alt_svc(plane: Plane, tmp_path: Path) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        response = ok(request.body or b"text " * 1000, "Content-Type: text/plain")
        writer.write(response.removesuffix(b"text " * 1000) if request.first.startswith("HEAD") else response)

    async def curl(*options: str, path: str = "/") -> str:
        argv = [str(CURL), "-sS", "-m", "30", "--noproxy", "*", "--cacert", str(trusted), "-o", str(out), *options]
        argv += ["--resolve", f"{HOST}:{plane.port}:127.0.0.1", "-w", "%{http_version} %{http_code}"]
        child = await asyncio.create_subprocess_exec(
            *argv, f"https://{HOST}:{plane.port}{path}", stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        return (await child.communicate())[0].decode()

    assert CURL.exists(), "Debian 13's curl is missing: make setup-debian13"
    authority = Authority()
    trusted = pem_file(tmp_path, "ca.pem", authority.pem)
    out, large = tmp_path / "out", tmp_path / "large"
    large.write_bytes(random.Random(1).randbytes(20_000_000))
    plane.certificates = NodeCertificates(certificates=(authority.issue(HOST),))
    async with http_backend(answer) as up:
        site = route(backend(up.port), rules=HttpRules(compress=True, headers={"X-Team": "shop"}))
        small = route(backend(up.port), service="small", path="/small", max_body_bytes=1000)
        serve_h3(plane, with_http3(site), with_http3(small))
        for more in ((), ("-H", "Expect: 100-continue")):
            assert await curl("--http3-only", "--data-binary", f"@{large}", *more) == "3 200"
            assert out.read_bytes() == large.read_bytes()
        assert await curl("--http3-only", "--data-binary", f"@{large}", path="/small") == "3 413"
        assert await curl("--http3-only", "--head") == "3 200"
        assert "x-team: shop" in out.read_text()
        assert await curl("--http3-only", "--compressed") == "3 200"
        assert out.read_bytes() == b"text " * 1000
        remembered = ("--alt-svc", str(tmp_path / "alt-svc"))
        assert [await curl(*remembered) for _ in range(2)] == ["2 200", "3 200"]
