"""A compose project in a folder, and the commands that a user types there."""

import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

from rig.instance import ROOT, Instance
from rig.warm import run_warm

# A service that runs until it is stopped, and has busybox
IDLE = "image: '127.0.0.1:3675/zlayer/web:v1', restart: always, entrypoint: [sleep, '9999'], stop_signal: SIGKILL"


class ProjectFolder:
    """The folder `shop` below `base`, with a cache of its own. `env`: further variables of the commands."""

    def __init__(self, node: Instance, base: Path, name: str = "shop") -> None:
        self.node = node
        self.name = name
        self.path = base / name
        self.path.mkdir(parents=True, exist_ok=True)
        self.program = ROOT  # the folder of the `zlayer` package that the user runs
        self.env = {"ZLAYER_SOCKET": str(node.socket), "XDG_CACHE_HOME": str(base / "cache")}

    def write(self, files: Mapping[str, str]) -> None:
        """Write files by their relative paths."""
        for name, text in files.items():
            (self.path / name).parent.mkdir(parents=True, exist_ok=True)
            (self.path / name).write_text(text)

    def compose(self, **services: str) -> None:
        """Write compose.yaml with idle services that have these further keys."""
        lines = "".join(f"  {name}: {{{IDLE}, {keys}}}\n" for name, keys in services.items())
        self.write({"compose.yaml": f"services:\n{lines}"})

    def type(self, *words: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        """Run `zlayer` in the folder, and check its exit code."""
        if self.program == ROOT:
            done = run_warm(words, folder=self.path, timeout_s=300, inside=self.node.space.pid, env=self.env)
        else:
            argv, env = [sys.executable, "-m", "zlayer", *words], self.env | {"PYTHONPATH": str(self.program)}
            done = subprocess.run(argv, cwd=self.path, env=env, capture_output=True, text=True, timeout=300)
        assert done.returncode == code, f"{done.stdout}{done.stderr}"
        return done

    def inside(self, service: str, script: str, deployment: str = "") -> str:
        """Return the output of a shell script in a service's container."""
        return self.node.zlayer("exec", f"{deployment or self.name}/{service}", "--", "sh", "-c", script).stdout.strip()
