"""Sends the folders of a deployment's static sites to the node, as images."""

import os
from collections.abc import Sequence
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.base.units import format_size
from zlayer.cli.images.folder_image import SiteEntry, list_site, make_image
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import send_image
from zlayer.cli.output import printable
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.orders import image_name
from zlayer.cli.ship.repository import find_root
from zlayer.cli.ship.static.site_core import describe_left_out, find_mistakes, find_unhashed
from zlayer.cli.ship.static.site_rules_core import RULES_FILE, translate_rules
from zlayer.cli.ship.static.site_selection import select_files
from zlayer.client.api_client import ApiClient
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment, Endpoint
from zlayer.model.edge.site_logins_core import HEADERS, NETLIFY, REDIRECTS, is_rules_file
from zlayer.model.edge.static import Static

BY_AGENT = "ZLAYER_BY_AGENT"  # `zlayer mcp` sets this variable for its commands


class Sites:
    """The services with `static.folder`. `names`: those of their images, by service."""

    def __init__(self, deployment: Deployment, folder: Path, file: Path, dialog: Dialog = ASKING) -> None:
        """Read the folders. `folder`: where their paths start; `file`: the deployment file, which is not published.

        Raises InvalidError.
        """
        self.names: dict[str, str] = {}
        self.without_page: set[str] = set()  # services that only have files, so that their `/` answers 404
        self._sites, self._dialog = {}, dialog
        for name, service in deployment.services.items():
            if service.static is not None and "/" in service.static.immutable:
                self.without_page.add(name)
            if service.static is None or service.static.folder is None:
                continue
            site = folder / Path(service.static.folder).expanduser()
            if deployment.branch or os.environ.get(BY_AGENT):
                _check_inside(site, folder, f"services.{name}.static")
            entries = _list_checked(site, service.static, service.endpoints, file, f"services.{name}.static", dialog)
            for mistake in find_mistakes([entry.name for entry in entries], service.static, service.endpoints):
                dialog.say(f"warning: services.{name}.static: {printable(mistake)}")
            with StatusLine() as line:
                line.show(f"reading {_describe(entries)}")
                image = make_image(site, entries)
            self._sites[name] = image, entries
            self.names[name] = image_name(deployment.name, name, image.manifest.digest)

    def send(self, client: ApiClient) -> None:
        """Send what the node lacks. Raises InvalidError, ApiError."""
        for name, (image, entries) in self._sites.items():
            with StatusLine() as line:
                sent = send_image(client, image, self.names[name], line)
            amount = f"{format_size(sent.sent_bytes)} transferred" if sent.new_layers else "the node had them"
            self._dialog.say(f"sent      {name}  {_describe(entries)}; {amount}")


def _check_inside(site: Path, folder: Path, where: str) -> None:
    """Nobody has reviewed the file of a branch or of a coding agent, so it publishes nothing else of this machine."""
    project = find_root(folder)
    if not site.resolve().is_relative_to(project):
        raise InvalidError(
            f"{site.resolve()} is outside of the project {project}",
            where=where,
            why="a preview and a coding agent publish only the project's own files",
            fix="build the site into a folder of the project",
        )


def _list_checked(
    site: Path, static: Static, endpoints: Sequence[Endpoint], file: Path, where: str, dialog: Dialog = ASKING
) -> list[SiteEntry]:
    fix = "build the site first, or correct `folder`"
    if not site.is_dir():
        raise InvalidError(f"there is no folder {site}", where=where, fix=fix)
    hidden: list[str] = []
    entries = list_site(site, [file], static.include, hidden.append)
    all_names = (*hidden, *(entry.name for entry in entries))
    sources = {name: _read_text(site / name) for name in all_names if is_rules_file(name)}
    if (netlify := file.with_name(NETLIFY)).is_file():
        sources[NETLIFY] = _read_text(netlify)
    entries = [entry for entry in entries if entry.name not in (HEADERS, REDIRECTS, NETLIFY, RULES_FILE)]
    entries, left_out = select_files(site, entries, sources, static, endpoints, where)
    names = [entry.name for entry in entries]
    if not names:
        raise InvalidError(f"{site} has no files to publish", where=where, fix=fix)
    if static.fallback and static.fallback[1:] not in names:
        raise InvalidError(f"{site} has no file {static.fallback[1:]}", where=where, fix="correct `fallback`")
    if unhashed := find_unhashed(names, static.immutable):
        more = f" and {len(unhashed) - 1} more" if len(unhashed) > 1 else ""
        dialog.say(
            f"warning: {where}: no hash in the name of {printable(unhashed[0])}{more}, so visitors will not get "
            "changes for a year. Try: move such files out of the folders in `immutable`",
        )
    rules = translate_rules(sources.get(REDIRECTS, ""), sources.get(HEADERS, ""), has_dot_names=bool(static.include))
    for warning in (*left_out, *describe_left_out(hidden), *rules.warnings):
        dialog.say(f"warning: {where}: {printable(warning)}")
    return [SiteEntry(RULES_FILE, len(rules.content), content=rules.content), *entries] if rules.content else entries


def _read_text(path: Path) -> str:
    try:
        return decode_text(path.read_bytes(), errors="surrogateescape")
    except (OSError, UnicodeDecodeError) as exc:
        raise InvalidError(f"cannot read {path}", why=str(exc), fix="correct it, or remove it") from exc


def _describe(entries: Sequence[SiteEntry]) -> str:
    count = sum(not entry.link and not entry.content for entry in entries)
    return f"{count} file{'s' * (count != 1)}, {format_size(sum(entry.size_bytes for entry in entries))}"
