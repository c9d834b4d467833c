"""A folder with a Dockerfile, which becomes one service."""

import posixpath
import re
from collections.abc import Collection
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.cli.ship.addresses.kept_addresses import choose_port
from zlayer.cli.ship.deployment_file import FILE, KEEP_FILES, OWN_IMAGE_HEADER, Source, check_is_new
from zlayer.cli.ship.kinds.kind import NewProject, Reading
from zlayer.cli.ship.new_project import SERVICE, describe_endpoint, read_deployed_folder
from zlayer.cli.ship.orders import DOCKERFILES
from zlayer.convert import exposed_ports
from zlayer.convert.apps.languages import BY_MARKER
from zlayer.convert.dockerfile import read_stages

_DECLARING_FILES = ("Procfile", "app.json", "render.yaml", "railway.json", "railway.toml", "fly.toml", *BY_MARKER)
_UNUSED_DOTENV = (
    f".env does not set variables of the container: write them below `env` in {FILE}, and store passwords with "
    "`zlayer secret import`"
)


def find_file(_folder: Path, names: Collection[str]) -> str | None:
    """See `Kind`."""
    return next((name for name in DOCKERFILES if name in names), None)


def read(reading: Reading) -> Source | NewProject | None:
    """See `Kind`."""
    file, folder = reading.file, reading.file.absolute().parent
    if not _is_dockerfile(file):
        return None
    check_is_new(file)
    build = "." if file.name in DOCKERFILES else {"context": ".", "file": file.name}
    deployed, stated = read_deployed_folder(reading, folder), exposed_ports(file.read_bytes())
    endpoint = describe_endpoint(reading, deployed)  # refuses a wrong host before the search for a port builds
    port, remarks = choose_port(reading, deployed, stated), tuple[str, ...]()
    if any((folder / name).is_file() for name in _DECLARING_FILES):
        from zlayer.cli.ship.apps.own_dockerfile import offer_declared  # slow to import

        if isinstance(offered := offer_declared(reading, port, stated), Source):
            return offered
        remarks = offered
    endpoint |= {"port": port, "expose": "public"}
    service = {"image": {"build": build}, "endpoints": [endpoint], KEEP_FILES: True}
    if volumes := _name_volumes(file):
        service["volumes"] = [{"name": name, "target": path} for name, path in volumes.items()]
    if (folder / ".env").is_file():
        remarks += (_UNUSED_DOTENV,)
    return NewProject(
        folder=folder,
        services={SERVICE: service},
        remarks=remarks,
        deployed=deployed,
        stated_ports=tuple(stated),
        header=OWN_IMAGE_HEADER,
    )


def _is_dockerfile(path: Path) -> bool:
    """Return whether a file is a Dockerfile, by its name: `Dockerfile`, `Dockerfile.prod`, `web.dockerfile`."""
    name, kinds = path.name.lower(), [kind.lower() for kind in DOCKERFILES]
    return any(name == kind or name.startswith(f"{kind}.") or name.endswith(f".{kind}") for kind in kinds)


def _name_volumes(file: Path) -> dict[str, str]:
    """Return the path of each VOLUME by a name for it."""
    stages = read_stages(decode_text(file.read_bytes(), errors="replace"))
    paths = (posixpath.normpath(path) for stage in stages for path in stage.volumes if path.startswith("/"))
    volumes: dict[str, str] = {}
    for path in dict.fromkeys(path for path in paths if path != "/"):
        ends = ("-".join(path.split("/")[-count:]) for count in range(1, path.count("/") + 1))
        names = (re.sub(r"[^A-Za-z0-9_.-]+", "-", end).strip("-._")[:63] for end in ends)
        volumes[next((name for name in names if name and name not in volumes), f"data-{len(volumes)}")] = path
    return volumes
