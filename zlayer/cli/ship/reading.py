"""The one reader of projects: finds the kind of a folder or file, and returns its deployment file."""

import importlib
from pathlib import Path
from typing import NamedTuple, cast

from msgspec.structs import replace

from zlayer.base.files import decode_text
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.kinds.kind import Kind, NewProject, Reading
from zlayer.cli.spec.files import display_name, read_bytes
from zlayer.client.api_client import ApiClient
from zlayer.errors import DeployFailedError, NotFoundError
from zlayer.model.previews import ANY_BRANCH, PREVIEW


class KindRow(NamedTuple):
    """A kind of project. Its module is imported when it is needed, which keeps `zlayer deploy` quick."""

    module: str  # in `kinds`
    usual_file: str
    needs_ship: bool = False  # its deployment file has to be written

    def load(self) -> Kind:
        """Import the module."""
        return cast(Kind, importlib.import_module(f"zlayer.cli.ship.kinds.{self.module}"))


# A folder is of the first kind that finds a file in it. A file is of the last kind that reads it.
KINDS = (
    KindRow("deployment", FILE),
    KindRow("compose", "compose.yaml"),
    KindRow("dockerfile", "Dockerfile", needs_ship=True),
    KindRow("app", "package.json, requirements.txt, pyproject.toml, go.mod", needs_ship=True),
    KindRow("site", "index.html", needs_ship=True),
)


def find_file(asked: Path | None) -> Path:
    """Return the file that was asked for, or the one that marks a folder's kind. Raises NotFoundError."""
    path = asked or Path()
    if not path.exists():
        raise NotFoundError(
            f"there is no file {path}", fix="zlayer ship FILE, or FOLDER with a Dockerfile or index.html"
        )
    if not path.is_dir():
        return path
    names = {file.name for file in path.iterdir() if file.is_file()}
    for row in KINDS:
        if name := row.load().find_file(path, names):
            return path / name
    raise _refuse_folder(path)


def read_project(reading: Reading) -> Source:
    """Return the project's deployment file, and print its remarks. Raises ZlayerError."""
    rows = (row for row in reversed(KINDS) if reading.find_hosts is not None or not row.needs_ship)
    with current_hooks().with_values():
        project = next(found for row in rows if (found := row.load().read(reading)) is not None)
    if isinstance(project, NewProject):
        from zlayer.cli.ship.new_project import complete_project  # slow to import

        project = complete_project(project, reading)
    if project.made_from is not None and project.deployed is not None and project.deployed.is_running:
        from zlayer.cli.ship.addresses.kept_addresses import check_access_rules, describe_hosts  # slow to import

        check_access_rules(project)
        is_given = reading.find_hosts is not None and bool(reading.find_hosts(False))
        project = replace(project, remarks=(*project.remarks, *describe_hosts(project, is_given=is_given)))
    for remark in project.remarks:
        reading.dialog.say(remark)
    return project


def read_file(
    file: Path, client: ApiClient | None, environment: str = "", dialog: Dialog = ASKING, content: bytes | None = None
) -> Source:
    """Like `read_project`, for a command that writes no files. `content`: in place of the file's. Without a `client`,
    the caller parses the bytes of a plain file itself, and so reports a wrong encoding with its line."""
    content = read_bytes(file) if content is None else content
    branch = ANY_BRANCH if environment == PREVIEW and client is None else ""
    source = read_project(
        Reading(file=file, content=content, client=client, environment=environment, branch=branch, dialog=dialog)
    )
    try:
        if client is not None and source.merged is None:
            decode_text(content)
    except UnicodeDecodeError as exc:
        raise DeployFailedError(
            f"{display_name(file)} is not UTF-8 text", why=str(exc), fix="save it as UTF-8"
        ) from exc
    return source


def _refuse_folder(folder: Path) -> NotFoundError:
    from zlayer.cli.ship.kinds.app import MARKERS  # slow to import
    from zlayer.cli.ship.kinds.site import INDEX, find_output

    fix = f"write a Dockerfile there, or name the folder that has one. For files without {INDEX}, write "
    if apps := sorted({str(file.parent) for name in MARKERS for file in folder.glob(f"[!.]*/{name}")}):
        fix = f"name the folder of an app ({', '.join(apps[:10])}): zlayer ship {apps[0]}. Or {fix}"
    output, (*files, app, last) = find_output(folder), (row.usual_file for row in KINDS)
    return NotFoundError(
        "there is nothing to ship",
        where=str(folder.absolute()),
        why=f"the folder has none of {', '.join(files)} and {last}, nor {app}",
        fix=f"for the static site: zlayer ship {output}" if output else f"{fix}`static: FOLDER` in {FILE}",
    )
