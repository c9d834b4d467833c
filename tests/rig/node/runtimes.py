"""Separate instances of the container runtimes, with a busybox root file system and a check for leftovers."""

import contextlib
import os
import secrets
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec

from rig.node.containerd import Containerd
from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.base.privileges import check_privileges
from zlayer.config import Config
from zlayer.node.runtime import ContainerSpec, Exit, LogLine, Runtime, create_runtime

TOOLS = {"conmon": "conmon", "runc": "runc", "crun": "crun", "busybox": "busybox-static", "unshare": "util-linux"}
SEARCH_PATH = "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
PASSWD = "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1001::/home/web:/bin/sh\n"
GROUP = "root:x:0:\nweb:x:1001:\nextra:x:1002:web\n"

KINDS = ("oci-runc", "oci-crun", "containerd-runc", "containerd-crun")
LOGGING_KINDS = KINDS[:3]  # both containerd kinds use the same logger, and the tests of logs take longest
NEWEST_RUNC_KIND = "oci-newest"  # nodes on Ubuntu use runc, in a later version than Debian 12 has
NEWEST_RUNC = Path(__file__).parents[3] / "build" / "runc" / "bin" / "runc"


class Machine:
    """One instance below /tmp/TAG (conmon's socket path is limited to 108 bytes), and functions that describe
    containers."""

    def __init__(self, tag: str, layer: Path, kind: str, containerd: Containerd | None = None) -> None:
        self.tag = tag
        self.containerd = containerd
        self.kind = kind
        self.base = Path("/tmp") / tag
        self.layer = layer
        runtime, _, binary = kind.partition("-")
        if kind == NEWEST_RUNC_KIND:
            assert NEWEST_RUNC.exists(), "the newest runc is missing: install micromamba, and type `make setup-long`"
            binary = str(NEWEST_RUNC)
        self.config = Config(
            instance=tag,
            data_dir=str(self.base / "data"),
            run_dir=str(self.base / "run"),
            config_dir=str(self.base / "etc"),
            runtime=runtime,
            oci_binary=binary,
            containerd_socket="" if containerd is None else str(containerd.socket),
        )
        self.paths = Paths.of(self.config)

    def runtime(self) -> Runtime:
        """Return a new runtime object for this instance, as another control process would have."""
        return create_runtime(self.config, self.paths, SteadyClock())

    def sibling(self) -> "Machine":
        """Return another instance on the same machine."""
        return type(self)(f"{self.tag}b", self.layer, self.kind, self.containerd)

    def spec(self, *argv: str, **fields: object) -> ContainerSpec:
        """Describe a container that runs `argv`."""
        container_id = f"zl-{secrets.token_hex(8)}"
        plain = ContainerSpec(
            id=container_id,
            layers=(self.layer,),
            argv=argv,
            log_path=self.paths.logs / f"{container_id}.log",
            env=(("PATH", "/bin"),),
            labels={"deployment": "shop", "service": "web"},
        )
        return msgspec.structs.replace(plain, **fields)

    def sh(self, script: str, **fields: object) -> ContainerSpec:
        """Describe a container that runs a shell script."""
        return self.spec("/bin/sh", "-c", script, **fields)

    def group(self, controller: str, container_id: str) -> Path:
        """Return the container's control group: of the v1 controller if there is one, otherwise of v2."""
        v1 = Path("/sys/fs/cgroup") / controller
        return (v1 if v1.exists() else Path("/sys/fs/cgroup")) / self.tag / container_id

    def processes(self, container_id: str) -> list[int]:
        """Return the pids of the container's processes; none when its control group is gone."""
        try:
            return [int(pid) for pid in (self.group("pids", container_id) / "cgroup.procs").read_text().split()]
        except FileNotFoundError:
            return []

    def monitors(self) -> list[int]:
        """Return the pids of all processes that monitor this instance's containers."""
        return [int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdecimal() and self._is_ours(entry)]

    def leftovers(self) -> list[str]:
        """List mounts and processes with the instance's tag, and files of containers."""
        found = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if self.tag in line]
        found += [f"process {pid}" for pid in self.monitors()]
        states = self.paths.oci_state / self.tag if self.containerd is not None else self.paths.oci_state
        for folder in (self.paths.containers, states, self.paths.writable):
            found += [str(entry) for entry in folder.iterdir()] if folder.exists() else []
        return found

    def groups(self) -> list[str]:
        """List control groups with the instance's tag."""
        found = []
        for line in Path("/proc/self/mountinfo").read_text().splitlines():
            before, _, after = line.partition(" - ")
            if after.startswith("cgroup"):
                group = Path(before.split(" ")[4]) / self.tag
                found += [str(group)] if group.exists() else []
        return found

    def _is_ours(self, entry: Path) -> bool:
        try:
            return int(entry.name) != os.getpid() and self.tag.encode() in (entry / "cmdline").read_bytes()
        except (FileNotFoundError, ProcessLookupError):
            return False


@contextlib.contextmanager
def new_machine(layer: Path, kind: str, containerd: Containerd | None = None) -> Iterator[Machine]:
    """Create an instance and remove its folders afterwards."""
    made = Machine(f"zt{secrets.token_hex(3)}", layer, kind, containerd)
    made.base.mkdir(mode=0o755)
    yield made
    shutil.rmtree(made.base)


@contextlib.asynccontextmanager
async def clean_runtime(machine: Machine) -> AsyncIterator[Runtime]:
    """Yield a runtime and remove its containers afterwards; fails when anything of them is left."""
    made = machine.runtime()
    try:
        yield made
    finally:
        for state in await made.list():
            await made.delete(state.id)
        await made.uninstall()
        await made.close()
    assert [*machine.leftovers(), *machine.groups()] == []


class Ran(msgspec.Struct):
    """The result of a container that ran to its end."""

    exit: Exit
    lines: list[LogLine]

    @property
    def text(self) -> list[str]:
        """The printed lines."""
        return [line.text for line in self.lines]


@contextlib.contextmanager
def disk_at(folder: Path, size: str, *, more: str = "") -> Iterator[None]:
    """Mount a small file system in memory; `more`: further mount options."""
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=755{more}", "zt-disk", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "-l", folder], check=True)


async def run_to_end(runtime: Runtime, spec: ContainerSpec) -> Ran:
    """Create, start, wait, read the log, delete."""
    await runtime.create(spec)
    await runtime.start(spec.id)
    ended = await runtime.wait(spec.id)
    lines = [line async for line in runtime.logs(spec.log_path)]
    await runtime.delete(spec.id)
    return Ran(ended, lines)


def busybox_layer(root: Path) -> Path:
    """Create busybox's root file system in `root`, as one layer. Fails with the install command when a tool is
    missing."""
    for tool, package in TOOLS.items():
        found = shutil.which(tool, path=SEARCH_PATH)
        assert found is not None, f"{tool} is missing: apt-get install -y --no-install-recommends {package}"
    check_privileges("this test")
    root.chmod(0o755)
    for name in ("bin", "etc", "tmp", "root", "home/web", "proc", "sys", "dev"):
        (root / name).mkdir(parents=True)
    shutil.copy2("/bin/busybox", root / "bin/busybox")
    applets = subprocess.run(["/bin/busybox", "--list"], capture_output=True, text=True, check=True).stdout.split()
    for applet in applets:
        if applet != "busybox":
            (root / "bin" / applet).symlink_to("busybox")
    (root / "etc/passwd").write_text(PASSWD)
    (root / "etc/group").write_text(GROUP)
    return root
