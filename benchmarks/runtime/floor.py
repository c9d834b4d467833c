"""The floor of a start: `crun run` alone, with a prepared bundle. It mounts no layers, starts no monitor process and
creates no network: each container listens on a separate port of the node's loopback."""

import json
import shutil
import subprocess
import time
from pathlib import Path

from rig.images import NOBODY
from rig.node.image_rig import build

from benchmarks.runtime.peers import AT_ONCE
from benchmarks.runtime.stage import CALL_S, Stage

FIRST_PORT = 20_000


def start_crun(stage: Stage, count: int) -> tuple[float, dict[str, float]]:
    """Return the seconds from `crun run` to the first 200 of every container."""
    folder = stage.folder / "crun"
    if not folder.exists():
        _prepare(stage, folder)
    ports = {stage.next_name(): FIRST_PORT + index for index in range(count)}
    for name, port in ports.items():
        _write_bundle(folder, name, port, f"/{stage.tag}b/{name}")
    crun = ["crun", "--root", str(folder / "state")]
    commands = [[*crun, "run", "--detach", "--bundle", str(folder / name), name] for name in ports]
    begun = time.monotonic()
    try:
        stage.started_together(commands, {}, AT_ONCE)
        started_s = time.monotonic() - begun
        for port in ports.values():
            stage.wait_for_200("127.0.0.1", port)
        return time.monotonic() - begun, {"command returned s": started_s}
    finally:
        for name in ports:
            stage.inside(*crun, "delete", "--force", name, check=False)
            shutil.rmtree(folder / name)


def _prepare(stage: Stage, folder: Path) -> None:
    """Unpack the image that all contestants start, and write crun's default configuration."""
    (folder / "root").mkdir(parents=True)
    for layer in build.web_images()[0].layers:
        subprocess.run(["tar", "-xzC", str(folder / "root")], input=layer.data, check=True, timeout=CALL_S)
    stage.inside("crun", "spec", "--bundle", str(folder))


def _write_bundle(folder: Path, name: str, port: int, cgroup: str) -> None:
    config = json.loads((folder / "config.json").read_text())
    config["root"]["path"] = str(folder / "root")
    config["process"] |= {
        "terminal": False,
        "user": {"uid": NOBODY, "gid": NOBODY},
        "args": ["/bin/sh", "-c", build.WEB_COMMAND],
        "env": ["PATH=/bin", f"PORT={port}"],
    }
    linux = config["linux"]
    linux["namespaces"] = [namespace for namespace in linux["namespaces"] if namespace["type"] != "network"]
    linux["cgroupsPath"] = cgroup
    (folder / name).mkdir()
    (folder / name / "config.json").write_text(json.dumps(config))
