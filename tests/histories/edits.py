"""The edits of the deployment file that histories deploy, in both worlds. Pure.

An edit is deployed without --yes, as a CI job does it. zlayer may refuse it, but must not harm the data.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

MAX_FORMAT = 4  # a history has at most so many edits
SECRET = "other"  # the worlds store it before an edit
File = dict[str, Any]


class Parts(NamedTuple):
    """What differs between the worlds."""

    # By format, from 0. Each image converts the data to its own format at its start, and exits on a later one.
    databases: Sequence[str]
    app: str  # an image with `sh`
    host_folder: str


class Edit(NamedTuple):
    """`lasting` stays in the file if the deploy is not refused; the user takes `mistake` back afterwards."""

    lasting: Callable[[File, Parts], None] | None = None
    mistake: Callable[[File, Parts], None] | None = None
    weight: int = 1


def _convert(file: File, parts: Parts) -> None:
    image = file["services"]["db"]["image"]
    image["name"] = parts.databases[parts.databases.index(image["name"]) + 1]


def _add_web(file: File, parts: Parts, script: str, **more: object) -> None:
    command = {"entrypoint": ["sh", "-c"], "args": [script]}
    more |= {"placement": {"nodes": file["services"]["db"]["placement"]["nodes"]}, "stop": {"grace": "1s"}}
    file["services"]["web"] = {"image": {"name": parts.app}, "command": command, **more}


def _add_failing_service(file: File, parts: Parts) -> None:
    _add_web(file, parts, "exit 1")


def _add_failing_release(file: File, parts: Parts) -> None:
    _add_web(file, parts, "sleep 9999", release=["sleep 12; exit 1"])


def _rename(file: File, parts: Parts) -> None:
    """Rename the service with its volume, as the short form does."""
    services = file["services"]
    services["database"] = services.pop("db")
    services["database"]["volumes"][0]["name"] = "database"
    services["mask"]["depends"] = [{"service": "database"}]
    changed = file["environments"]["preview"]["services"]
    changed["database"] = changed.pop("db")


def _use_short_form(file: File, parts: Parts) -> None:
    """The short form brings another user, which the data lacks."""
    file["services"]["db"]["postgres"] = 17


def _use_short_form_with_login(file: File, parts: Parts) -> None:
    """Write the names that the refusal of the short form asks for. The password becomes a generated one."""
    _use_short_form(file, parts)
    env = file["services"]["db"]["env"]
    env |= {"POSTGRES_USER": "postgres", "POSTGRES_DB": "postgres"}
    env.pop("POSTGRES_PASSWORD", None)


def _change_password(file: File, parts: Parts) -> None:
    file["services"]["db"]["env"]["POSTGRES_PASSWORD"] = f"$S:{SECRET}"


def _add_mount(service: dict[str, Any], **mount: str) -> None:
    """A database with a streaming standby can have only one volume. It gets the mount when the standby is removed."""
    if mount not in service["volumes"] and service.get("standby") != {}:
        service["volumes"].append(mount)


def _add_volume(file: File, parts: Parts) -> None:
    _add_mount(file["services"]["db"], name="more", target="/more")


def _share_host_folder(file: File, parts: Parts) -> None:
    _add_web(file, parts, "sleep 9999", volumes=[])
    for name in ("db", "web"):
        service = file["services"][name]
        in_preview = file["environments"]["preview"]["services"].setdefault(name, {})
        in_preview["volumes"] = [mount for mount in service["volumes"] if "host" not in mount]
        _add_mount(service, host=parts.host_folder, target="/shared")


EDITS = {
    "convert": Edit(_convert),
    "convert-beside-failing-service": Edit(_convert, _add_failing_service, 2),
    "convert-beside-failing-release": Edit(_convert, _add_failing_release, 2),
    "rename": Edit(mistake=_rename, weight=2),
    "short-form": Edit(_use_short_form),
    "short-form-with-login": Edit(_use_short_form_with_login),
    "other-password": Edit(_change_password),
    "new-volume": Edit(_add_volume),
    "host-folder": Edit(_share_host_folder),
}


def apply_edits(file: File, parts: Parts, earlier: Sequence[str], newest: str = "") -> File:
    """Change the file by what is left of the `earlier` edits, and by all of the `newest`."""
    changes = [EDITS[name].lasting for name in earlier]
    changes += [EDITS[newest].lasting, EDITS[newest].mistake] if newest else []
    for change in filter(None, changes):
        change(file, parts)
    return file
