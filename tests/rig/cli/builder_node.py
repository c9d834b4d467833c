"""A project to build, and a usual share of the CPU for builds."""

import contextlib
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

from rig.instance import Instance
from rig.node.cgroups import cgroups_of

DOCKERFILE = """\
FROM scratch
COPY busybox /bin/busybox
COPY www /www
RUN ["/bin/busybox", "sh", "-c", "/bin/busybox test ! -e /www/secret"]
EXPOSE 8080
CMD ["/bin/busybox", "sh", "-c", "trap 'exit 0' TERM; /bin/busybox httpd -f -p 8080 -h /www & wait"]
"""


def write_project(folder: Path) -> Path:
    """Write a project whose page is `one`."""
    (folder / "www").mkdir(parents=True)
    (folder / "www" / "index.html").write_text("one")
    (folder / "www" / "large").write_bytes(bytes(8 << 20))  # more than the API accepts in other requests
    (folder / "www" / "secret").write_text("not sent")
    (folder / ".dockerignore").write_text("www/secret\n")
    shutil.copy("/usr/bin/busybox", folder / "busybox")
    (folder / "Dockerfile").write_text(DOCKERFILE)
    return folder


@contextlib.contextmanager
def usual_weight(tag: str) -> Iterator[None]:
    """Raise the weight of an instance's builds: they would stand still while other tests use all cores."""
    is_over = threading.Event()

    def raise_weight() -> None:
        while not is_over.wait(0.05):
            for folder in cgroups_of(f"{tag}-build"):
                for name, value in (("cpu.idle", "0"), ("cpu.shares", "1024"), ("cpu.weight", "100")):
                    with contextlib.suppress(OSError):  # removed meanwhile, or a file of the other version
                        if (folder / name).read_text() != f"{value}\n":
                            (folder / name).write_text(value)

    thread = threading.Thread(target=raise_weight)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


def set_memory(node: Instance, total_mib: int, available_mib: int) -> None:
    """Let /proc/meminfo in the node's namespace describe a smaller machine."""
    file = node.base / "meminfo"
    is_new, rest = not file.exists(), Path("/proc/meminfo").read_text().split("\n", 3)[3]
    free = f"{available_mib << 10} kB"
    file.write_text(f"MemTotal: {total_mib << 10} kB\nMemFree: {free}\nMemAvailable: {free}\n{rest}")
    if is_new:
        node.inside("mount", "--bind", str(file), "/proc/meminfo")
