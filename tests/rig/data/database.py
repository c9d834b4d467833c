"""A database as a shell script. Its image declares a volume for the data and fills that folder, owned by its own
user."""

import os
from pathlib import Path

from rig.instance import Instance
from rig.node.image_rig import build, file, image, layer

USER = 999
PROGRAM = (
    "ls /var/lib/db; cat /var/lib/db/rows; echo old rows >/var/lib/db/rows; trap exit TERM; while :; do sleep 0.1; done"
)
SERVICE = """\
version: v1
deployment: {name}
services:
  db:
    image: {{name: "oci:{folder}:v1"}}
    scale: {{mode: fixed, replicas: 1}}
    env: {{EDITION: "{edition}"}}
    volumes: [{volumes}]
    update: {{strategy: recreate, min_healthy_time: 0s, healthy_deadline: 15s}}
    stop: {{grace: 1s, drain: 0s}}
"""


def write_image(folder: Path) -> Path:
    """Write the image's layout."""
    programs = [
        build.symlink(f"bin/{name}", "busybox") for name in ("sh", "ls", "cat", "sleep", "kill", "stat", "mkdir")
    ]
    busybox = build.Entry("bin/busybox", build.BUSYBOX.read_bytes(), 0o755)
    owned = {"uid": USER, "gid": USER}
    store = build.Entry("var/lib/db", mode=0o750, kind=build.tarfile.DIRTYPE, **owned)
    layers = (
        layer(busybox, *programs, build.folder("tmp", 0o777)),
        layer(store, file("var/lib/db/first", "a=1", **owned)),
    )
    process = {"Volumes": {"/var/lib/db": {}}, "User": f"{USER}:{USER}", "Cmd": ["/bin/sh", "-c", PROGRAM]}
    build.write_layout(folder, [image(*layers, **process)])
    return folder


def spec(folder: Path, name: str = "base", *, edition: int = 1, volumes: str = "") -> str:
    """Return a deployment of the database."""
    return SERVICE.format(folder=folder, name=name, edition=edition, volumes=volumes)


def declared_volume_folders(node: Instance) -> list[Path]:
    """Return the folders that the node keeps for declared volumes."""
    found = []
    # unlike a glob, os.walk ignores folders that disappear meanwhile
    for folder, names, _ in os.walk(node.data / "agent/allocations"):
        found += [Path(folder, name) for name in names if name.endswith(".volumes")]
        names[:] = [name for name in names if not name.endswith(".volumes")]
    return found


def check_data_survives_crashes(node: Instance, folder: Path) -> None:
    """Deploy the database; check its data after a crash, a restart, an update and a stop; then remove it."""
    done = node.deploy(spec(folder))
    line = "volumes: [{name: db-db, target: /var/lib/db}]"
    assert done.stderr.count(line) == 1, done.stderr
    assert node.zlayer("logs", "base/db").stdout.splitlines()[0] == "first"
    killed = node.zlayer("exec", "base/db", "--", "kill", "-TERM", "1", check=False)
    assert killed.returncode in (0, 137), killed  # the exit of process 1 kills all others, including this command
    node.wait(lambda: node.zlayer("logs", "base/db").stdout == "first\nrows\nold rows\n", "it to find its data")
    assert line not in node.deploy(spec(folder)).stderr  # nothing has changed
    assert line not in node.deploy(spec(folder, edition=2)).stderr  # the next replica uses the data of this one
    assert node.zlayer("logs", "base/db").stdout.startswith("first\nrows\nold rows\n")
    node.zlayer("restart", "base/db")
    node.zlayer("stop", "base/db")
    node.zlayer("scale", "base/db", "1")
    assert node.zlayer("logs", "base/db").stdout.startswith("first\nrows\nold rows\n")
    assert len(declared_volume_folders(node)) == 1
    node.zlayer("down", "base")
    node.wait(lambda: not declared_volume_folders(node), "nothing to be left")
