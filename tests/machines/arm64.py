"""`make test-arm64`: the C tests and a node on emulated arm64 servers."""

import argparse
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from machines.arm64_image import arm64_image, unpack
from machines.arm64_source import compiled_image, write_client_files
from machines.build_cache import cached_folder
from machines.machine import Arm64Server, ServerError
from machines.releases import ROOT
from machines.shop import DEPLOY, is_ready
from machines.steps import step, until

CACHE = ROOT / "build" / "server"
LIBRARIES = "libc6-dev,libssl-dev,libisal-dev,libzstd-dev,libbrotli-dev,libnghttp2-dev"
RUN_TESTS = """mount -r /dev/vdb /mnt
cd /mnt
ls | grep _test | xargs -P2 -I{} sh -c \\
  'if ./{} >/tmp/{}.log 2>&1; then tail -n1 /tmp/{}.log; else echo "FAILED {}"; tail -n20 /tmp/{}.log; fi'"""
INSTALL = """set -e
mount -r /dev/vdb /mnt
sh /mnt/install.sh
/opt/zlayer/*/bin/python3 /mnt/images/build.py --out images web"""


def check_c_code(pages: str, image: Path) -> None:
    """Run all C tests with memory pages of this size. Raises ServerError with the output of failed tests."""
    with step("C tests compiled for arm64"):
        programs = compile_tests()
    with tempfile.TemporaryDirectory() as folder:
        for program in programs:
            shutil.copy(program, Path(folder, "-".join(program.parts[-2:])))
        with running_server(image / pages, Path(folder)) as server, step(f"{len(programs)} test programs"):
            size = server.run("getconf PAGESIZE").strip()
            assert size == str(int(pages.removesuffix("k")) << 10), size
            output = server.run(RUN_TESTS)
            passed = sum(" 0 failed, 0 left out, " in line for line in output.splitlines())
            if passed != len(programs):
                raise ServerError(f"{passed} of {len(programs)} passed:\n{output}")


def compile_tests() -> list[Path]:
    """Cross-compile all test programs into csrc/build/arm64, with Debian's libraries for arm64."""
    root = (
        cached_folder(CACHE, "arm64-libraries", LIBRARIES, lambda folder: unpack(folder / "root", LIBRARIES)) / "root"
    )
    build = ROOT / "csrc" / "build" / "arm64"
    tools = "CC=aarch64-linux-gnu-gcc", "AR=aarch64-linux-gnu-ar"
    # The libraries are newer than the compiler's glibc. The server has the one that they need.
    flags = f"CPPFLAGS=--sysroot={root}", f"LDFLAGS=--sysroot={root} -Wl,--allow-shlib-undefined"
    command = ["make", "-s", "-C", "csrc", "-j2", "BUILD=build/arm64", *tools, *flags, "tests"]
    subprocess.run(command, cwd=ROOT, check=True)
    return sorted(path for path in build.rglob("*_test") if path.with_suffix(".o").exists())


def run_node(image: Path) -> None:
    """Install the release of `make release`, deploy a service and send it a request."""
    dist = ROOT / os.environ.get("DIST", "dist")
    if not [*dist.glob("zlayer-*-linux-arm64.tar.xz")]:
        raise ServerError(f"there is no release for arm64 in {dist}: type 'make release UNTESTED=1 ARCH=arm64'")
    with tempfile.TemporaryDirectory() as folder:
        for path in (dist / "install.sh", *dist.glob("zlayer-*-linux-arm64.tar.xz")):
            shutil.copy(path, folder)
        install_and_deploy(image / "4k", Path(folder))


def run_source(image: Path) -> None:
    """Install the source that `zlayer machine add` sends, deploy a service and send it a request."""
    with tempfile.TemporaryDirectory() as folder:
        write_client_files(Path(folder))
        install_and_deploy(compiled_image(CACHE, image / "4k", Path(folder)), Path(folder))


def install_and_deploy(image: Path, goods: Path) -> None:
    """Boot a server, run the install.sh in the folder `goods` there, and use the node."""
    shutil.copytree(ROOT / "examples" / "images", goods / "images")
    with running_server(image, goods) as server:
        with step("install.sh starts the node"):
            server.run(INSTALL)
        with step("deployed"):
            server.run(DEPLOY)
            until(lambda: is_ready(server), "every replica is ready", server)
        with step("a request from outside"):
            assert "web v1" in server.get()
            assert server.run("zlayer exec shop/web -- uname -m").strip() == "aarch64"


PARTS: dict[str, Callable[[Path], None]] = {
    "4k": partial(check_c_code, "4k"),
    "16k": partial(check_c_code, "16k"),
    "node": run_node,
    "source": run_source,
}


@contextmanager
def running_server(image: Path, goods: Path) -> Iterator[Arm64Server]:
    """Run a server with a copy of a folder as its second disk. After a failure, print the end of its journal."""
    server = Arm64Server(CACHE / "run-arm64")
    try:
        with step("boot"):
            server.copy(image)
            server.pack(goods)
            server.start()
            server.wait_for_boot()
        try:
            yield server
        except Exception:
            print(f"The end of its journal:\n{server.journal()}")
            raise
    finally:
        server.remove()


def main() -> int:
    parser = argparse.ArgumentParser(prog="make test-arm64 PARTS=", description="Without parts: all of them.")
    parser.add_argument("parts", nargs="*", metavar="PART", choices=[[], *PARTS], help=", ".join(PARTS))
    selected = parser.parse_args().parts or [*PARTS]
    CACHE.mkdir(parents=True, exist_ok=True)
    lock = (CACHE / "arm64.lock").open("w")
    fcntl.flock(lock, fcntl.LOCK_EX)  # only one run at a time
    with step("Debian for arm64"):
        image = arm64_image(CACHE)
    failed = []
    for name in selected:
        began = time.monotonic()
        try:
            PARTS[name](image)
            print(f"{name}: well after {time.monotonic() - began:.0f} s", flush=True)
        except Exception as exc:  # the other parts run nevertheless
            failed.append(name)
            print(f"{name}: {type(exc).__name__}: {exc}", flush=True)
    print(f"{', '.join(failed)} FAILED" if failed else "all well")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
