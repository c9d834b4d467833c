"""Scripts that succeed with the last release succeed with this checkout, and have the same effects.

Each file in `scripts` runs without a terminal, on a new node of each build and with that build's command line. A script
passes its observations to `see`. There are no expected values: the release is the oracle. Never edit a script to make
the checkout pass. An intended break is a row in `BREAKS`, and has an upgrade step in the changelog. With the line
`# Needs Node.js`, a script's builds get the base images for Node.js 22.
"""

import contextlib
import os
import shlex
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from apps.images.bases import write_base
from rig.cli.app_server import HUB, serving_hub
from rig.cli.busybox_project import DOCKERFILE
from rig.data.postgres import write_postgres_image
from rig.earlier_release import ROOT, earlier_release
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1500)]

RELEASE = "e970a0269"  # 0.7.0
# By script: each observation of the release that differs now, with the present one
BREAKS: dict[str, dict[str, str]] = {}
SCRIPTS = Path(__file__).parent / "scripts"
SCRIPT_S = 600


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return earlier_release(tmp_path_factory.mktemp(RELEASE), RELEASE)


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> str:
    return write_postgres_image(tmp_path_factory.mktemp("postgres"))


def run_script(name: str, program: Path, postgres: str, hub: Path | None) -> list[str]:
    """Return the observations of a script that has succeeded. `hub`: the storage of a registry with base images."""
    with Instance() as node, contextlib.ExitStack() as stack:
        home = node.base / "home"
        (home / "shop").mkdir(parents=True)
        driver = "vfs" if hub is None else "overlay"  # vfs copies the whole base image in each step
        storage = f'[storage]\ndriver="{driver}"\ngraphroot="{home}/graph"\nrunroot="{home}/run"\n'
        (home / "storage.conf").write_text(storage)
        (home / "registries.conf").write_text(f'[[registry]]\nprefix="docker.io"\nlocation="{HUB}"\ninsecure=true\n')
        if hub is not None:
            stack.enter_context(serving_hub(shutil.copytree(hub, node.base / "hub"), node.space.enter([])))
        node.program = program
        node.start()
        env = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(program),
            "HOME": str(home),
            "ZLAYER_SOCKET": str(node.socket),
            "DOCKER_HOST": f"unix://{home}/no-docker.sock",
            "CONTAINERS_STORAGE_CONF": str(home / "storage.conf"),
            "CONTAINERS_REGISTRIES_CONF": str(home / "registries.conf"),
            "BUILDAH_ISOLATION": "chroot",
            "DOCKERFILE": DOCKERFILE,
            "POSTGRES": postgres,
        }
        files = (shlex.quote(str(SCRIPTS / file)) for file in ("functions.bash", f"{name}.sh"))
        argv = node.space.enter(["bash", "-euxo", "pipefail", "-c", "cd ~/shop; . " + "; . ".join(files)])
        done = subprocess.run(argv, env=env, input="", capture_output=True, text=True, timeout=SCRIPT_S)
        assert done.returncode == 0, f"with {program}:\n{done.stdout[-1500:]}\n{done.stderr[-2500:]}"
        return (home / "seen").read_text().splitlines()


@pytest.mark.parametrize("name", sorted(path.stem for path in SCRIPTS.glob("*.sh")))
@pytest.mark.release
def test_a_script_has_the_same_effects_as_with_the_last_release(
    name: str, release: Path, postgres: str, tmp_path: Path
) -> None:
    script = (SCRIPTS / f"{name}.sh").read_text()
    hub = tmp_path / "hub" if "# Needs Node.js" in script.splitlines() else None
    if hub is not None:
        write_base(hub, "node:22-slim")
    with ThreadPoolExecutor() as pool:
        now, before = pool.map(lambda program: run_script(name, program, postgres, hub), (ROOT, release))
    print(*now, sep="\n")
    assert any(now)
    assert now == [BREAKS.get(name, {}).get(line, line) for line in before]
