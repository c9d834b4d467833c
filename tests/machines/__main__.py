"""Runs the parts of `make test-server`. Disks and releases whose inputs did not change come from build/server.

`make test-server PARTS="upgrade join"` only runs these parts, `make test-server RELEASE=trixie` uses Debian 13,
`make test-server DIST=dist` an archive that `make release` built, `DIST=source` the source, without the part `upgrade`.
"""

import argparse
import fcntl
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from machines.disks import OLDEST_ON, installed
from machines.image import RELEASES, image
from machines.machine import BootError
from machines.parts import PARTS
from machines.releases import ROOT, current_release, is_from_source
from machines.server_pair import ServerPair
from machines.steps import step

CACHE = ROOT / "build" / "server"
OF_README = ("readme", "hardened", "oracle", "builder")
ONLY_ON = {
    "upgrade": (OLDEST_ON,),
    **dict.fromkeys(OF_README, ("bookworm", "trixie")),
}  # the others lack the Python that these parts need


def prepare(release: str) -> Path:
    """Return the folder with the disk from which the servers of this run start."""
    with step("the release"):
        current_release(CACHE)
        build = [sys.executable, "examples/images/build.py", "--out", CACHE / "images", "web"]
        subprocess.run(build, cwd=ROOT, check=True, stdout=subprocess.DEVNULL)
    with step("installed by install.sh"):
        return installed(CACHE, release, (CACHE / "images" / "web" / ".inputs").read_text())


def run(parts: Sequence[str], servers: ServerPair) -> list[str]:
    """Run the parts and return the names of those that failed. After a failure, the next part starts with a new
    server."""
    failed: list[str] = []
    for name in parts:
        began = time.monotonic()
        try:
            PARTS[name](servers)
            print(f"{name}: well after {time.monotonic() - began:.0f} s", flush=True)
        except Exception as exc:  # any failure of a part is reported with the server's journal
            failed.append(name)
            print(f"{name}: {type(exc).__name__}: {exc}\n\nThe end of its journal:\n{servers.server.journal()}")
            if servers.worker.is_on:
                print(f"\nThe end of the second one's:\n{servers.worker.journal()}")
            if isinstance(exc, BootError) and name == parts[0]:
                return [*parts]  # the server would not boot for the remaining parts either
            servers.clear()
    return failed


def main() -> int:
    parser = argparse.ArgumentParser(prog="make test-server PARTS=", description="Without parts: all of them.")
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    release = os.environ.get("RELEASE", "bookworm")
    if release not in RELEASES:
        parser.error(f"RELEASE={release}: choose of {', '.join(RELEASES)}")
    able = [name for name in PARTS if release in ONLY_ON.get(name, RELEASES)]
    able = [name for name in able if name != "upgrade" or not is_from_source()]
    selected = parser.parse_args().parts or able
    if unknown := set(selected) - set(able):
        parser.error(f"{release} has no part {', '.join(sorted(unknown))}; choose of {', '.join(able)}")
    if os.geteuid() != 0:
        sys.exit("this needs root: sudo make test-server")
    CACHE.mkdir(parents=True, exist_ok=True)
    lock = (CACHE / "lock").open("w")
    fcntl.flock(lock, fcntl.LOCK_EX)  # only one run at a time
    began = time.monotonic()
    try:
        # The README's commands need no archive, whose first build takes half an hour.
        disk = image(CACHE, release) if set(selected) <= set(OF_README) else prepare(release)
    except Exception as exc:  # reports any failure of the preparation
        print(f"{type(exc).__name__}: {exc}", file=sys.stderr)
        return 1
    with ServerPair(CACHE, release, disk) as servers:
        failed = run([name for name in able if name in selected], servers)
    print(f"{', '.join(failed)} FAILED" if failed else "all well", f"after {time.monotonic() - began:.0f} s")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
