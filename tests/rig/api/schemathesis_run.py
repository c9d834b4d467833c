"""Runs schemathesis against the API over TCP: `python -m rig.api.schemathesis_run FOLDER`, in a separate network.

Generated requests may name any registry or certificate authority. `alone` gives the process a network with only a
loopback interface, so that none is reached. Exits with schemathesis' status.
"""

import asyncio
import contextlib
import os
import secrets
import signal
import sys
import time
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import jwt
import msgspec
import uvloop

from rig.api.remote import reached
from rig.control.control_plane import CONFIG, ControlPlane, serving, shop
from rig.node.dataplane.proxy import Plane
from zlayer.base.clock import WallClock
from zlayer.daemon.cluster.shared_settings import write_cluster_records
from zlayer.security.access import Access

CASES = 4  # random requests for each route, besides those derived from its schema
CHECKS = (
    "no_fault_of_the_server",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
    "unsupported_method",
    "ignored_auth",
)
TEXTS = "/spec$"  # takes YAML, so it rejects other texts
# left out: the upgrade would end the only data plane, and there is no other build to start
ENDS_THE_PLANE = "^/api/v1/proxy/upgrade$"
STREAM_S = 0.05  # duration of streams here: only their first lines can be checked
TOKEN_LIFE_S = 3600


def alone(argv: Sequence[str]) -> list[str]:
    """Return the command that runs `argv` without access to any other machine."""
    return ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *argv]


async def main(folder: Path) -> int:
    """Serve an API with a deployment, a cluster and a data plane, and run schemathesis against it."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    unlimited = msgspec.structs.replace(CONFIG, api=msgspec.structs.replace(CONFIG.api, requests_per_s=0))
    async with serving(folder, unlimited) as plane, proxied(plane):
        secret = secrets.token_bytes(48)  # signs the test's token, which must survive rotations of the signing key
        plane.access = Access(plane.tables, plane.cache, plane.certificates.sealer, WallClock(), shared_secret=secret)
        plane.renew_app()
        await write_cluster_records(plane.store, plane.tables, plane.sharing, plane.clock)
        await plane.deployed(shop())
        claims = {"sub": "ada", "iss": "zlayer", "exp": int(time.time()) + TOKEN_LIFE_S, "roles": ["admin"]}
        async with reached(plane) as remote, short_streams(plane):
            (folder / "ca.pem").write_text(remote.authority_pem)
            argv = ["run", f"https://127.0.0.1:{remote.port}/api-docs/openapi.json"]
            argv += ["--tls-verify", str(folder / "ca.pem")]
            argv += ["--header", f"Authorization: Bearer {jwt.encode(claims, jwt.Key.load(secret, 'HS256'))}"]
            argv += ["--checks", ",".join(CHECKS), "--phases", "coverage,fuzzing", "--max-examples", str(CASES)]
            argv += ["--exclude-path-regex", f"{TEXTS}|{ENDS_THE_PLANE}"]
            argv += ["--seed", "1", "--no-shrink", "--no-color", "--request-timeout", "20"]
            child = await asyncio.create_subprocess_exec(
                str(Path(sys.executable).with_name("schemathesis")),
                *argv,
                *sys.argv[2:],
                cwd=folder,
                env={**os.environ, "SCHEMATHESIS_HOOKS": "rig.api.schemathesis_hooks"},
            )
            try:
                return await child.wait()
            finally:
                if child.returncode is None:
                    child.kill()
                    await child.wait()


@contextlib.asynccontextmanager
async def proxied(plane: ControlPlane) -> AsyncIterator[None]:
    """Run a data plane for the API."""
    plane.proxy_folder.mkdir()
    keeper = Plane(plane.proxy_folder, 1)
    keeper.start_supervisor()
    try:
        await plane.dataplane.start()
        yield
    finally:
        plane.dataplane.close()
        keeper.stop()


@contextlib.asynccontextmanager
async def short_streams(plane: ControlPlane) -> AsyncIterator[None]:
    """End each stream soon, as a server does when it stops: streams have no other end that a client could wait for."""

    async def end() -> None:
        while True:
            streams = [*plane.app.streams._open]  # one that opens meanwhile may lack its first line
            await asyncio.sleep(STREAM_S)
            for ended in streams:
                ended.set()

    ending = asyncio.create_task(end())
    try:
        yield
    finally:
        ending.cancel()


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        sys.exit(runner.run(main(Path(sys.argv[1]))))
