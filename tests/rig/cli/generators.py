"""Runs the programs with which frameworks write a new project, as on a user's laptop."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from apps.images.layers import Layer, build, unpack

_VARIABLES = {"CI": "1", "NEXT_TELEMETRY_DISABLED": "1", "NG_CLI_ANALYTICS": "false", "PYTHON": sys.executable}


def generate(folder: Path, script: str) -> Path:
    """Run shell commands in the folder, with Node.js 24, and with $PYTHON. Return the folder."""
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="zlayer-tools-", dir="/var/tmp") as tools:
        unpack(build(Layer("node", conda=("nodejs=24",))), Path(tools))
        env = os.environ | _VARIABLES | {"PATH": f"{tools}/usr/local/bin:{os.environ['PATH']}", "TOOLS": tools}
        subprocess.run(["sh", "-ec", script], cwd=folder, env=env, stdin=subprocess.DEVNULL, check=True, timeout=600)
    return folder
