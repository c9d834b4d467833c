"""HTTP tests as scripts in varnishtest.txt, with varnishtest's client in front of the proxy and its server behind it.

A script gets two addresses as macros: ${proxy}, and ${server}, on which its server must listen. A server that exits
before its script must have sent `Connection: close`, because retries are disabled.
"""

import asyncio
import subprocess
from pathlib import Path

import pytest
from rig.namespaces import need
from rig.node.dataplane.proxy import HttpBackend, Plane, backend, free_port, get, ok, raw_backend, route
from rig.specs import files_in

from zlayer.model.deployment import Timeouts

pytestmark = pytest.mark.root
SCRIPTS = files_in(Path(__file__).with_name("varnishtest.txt"))


def test_the_scripts_are_found() -> None:
    assert len(SCRIPTS) >= 12


async def show_keep_alive(plane: Plane, port: int) -> None:
    """Answer twice on one connection, since the servers of the scripts expect all requests on one."""
    async with raw_backend(HttpBackend(ok()).serve, port=port):
        plane.serve(route(backend(port)))
        assert [(await get(plane.port)).status for _ in range(2)] == [200, 200]


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_varnishtest_script_passes(plane: Plane, name: str, tmp_path: Path) -> None:
    script = tmp_path / f"{name}.vtc"
    script.write_text(SCRIPTS[name])
    server = free_port()
    asyncio.run(show_keep_alive(plane, server))
    plane.serve(route(backend(server), retries=0, timeouts=Timeouts(request_s=20.0, idle_s=20.0)))
    argv = [need("varnishtest", "varnish"), "-t", "40", "-D", f"proxy=127.0.0.1 {plane.port}"]
    argv += ["-D", f"server=127.0.0.1 {server}", "-D", "long=", str(script)]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=50, cwd=tmp_path, env={"TMPDIR": str(tmp_path)})
    assert done.returncode == 0, done.stdout + done.stderr
