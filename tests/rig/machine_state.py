"""What an instance has on the machine, independent of the API: processes, links, namespaces, folders."""

from pathlib import Path

import msgspec

from rig.instance import Instance
from rig.node.cgroups import cgroups_of


class Machine(msgspec.Struct, frozen=True):
    """Numbers of an instance's objects on the machine."""

    containers: int
    conmons: int
    links: int
    namespaces: int
    writable: int
    mounts: int
    cgroups: int


def machine_of(node: Instance) -> Machine:
    """Count the instance's objects."""
    return Machine(
        containers=_entries(node.run / "containers"),
        conmons=len(pids_of(node, "conmon")),
        links=sum("zlv" in line for line in node.inside("ip", "-o", "link").splitlines()),
        namespaces=_entries(node.run / "netns"),
        # in the mount namespace of the instance
        writable=_entries(Path(f"/proc/{node.space.pid}/root{node.data}/writable")),
        mounts=_mounts(node),
        cgroups=sum(len(list(folder.glob("zl-*"))) > 0 for folder in cgroups_of(node.tag)),
    )


def wait_for_containers(node: Instance, replicas: int, timeout_s: float = 0.0) -> None:
    """Wait until the machine has exactly this many containers, and nothing else of the instance."""
    expected = Machine(
        containers=replicas,
        conmons=replicas,
        links=replicas,
        namespaces=replicas,
        writable=replicas,
        mounts=replicas,  # of the network namespaces; root file systems are only mounted in the containers
        cgroups=0,
    )

    def agrees() -> bool:
        return msgspec.structs.replace(machine_of(node), cgroups=0) == expected

    try:
        node.wait(agrees, f"{expected}", timeout_s)
    except AssertionError as exc:
        raise AssertionError(f"{machine_of(node)} instead of {expected}\n{exc}") from exc
    if replicas == 0:
        assert machine_of(node).cgroups == 0


def pids_of(node: Instance, program: str, *words: str) -> list[int]:
    """Return the pids of the instance's processes that run this program with these arguments."""
    return [
        pid
        for pid in node.space.processes()
        if (line := command(pid)) and Path(line[0]).name == program and set(words) <= set(line)
    ]


def command(pid: int) -> list[str]:
    """Return the command line; empty when the process has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().decode().split("\0")
    except OSError:
        return []


def _mounts(node: Instance) -> int:
    """Count the mount points below the run folder, in the mount namespace of the node."""
    points = [line.split(" ")[4] for line in Path(f"/proc/{node.space.pid}/mountinfo").read_text().splitlines()]
    return sum(point.startswith(f"{node.run}/") for point in points)


def _entries(folder: Path) -> int:
    return sum(path.name.startswith("zl-") for path in folder.iterdir()) if folder.exists() else 0
