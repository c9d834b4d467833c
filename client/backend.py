"""The build backend (PEP 517) by which pip, pipx and uv build `zlayer-client` from a clone or a git URL."""

import sys

if sys.version_info < (3, 11):  # noqa: UP036  # pip reads Requires-Python only after the build
    sys.exit("zlayer-client needs Python 3.11 or later. Install one, and add to pipx's command: --python python3.11")

import runpy
from pathlib import Path


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    """Write the wheel into the folder, and return its name."""
    client = runpy.run_path(str(Path(__file__).resolve().parents[1] / "packaging" / "client.py"))
    return client["build"](Path(wheel_directory)).name
