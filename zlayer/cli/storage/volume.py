"""`zlayer volume`: lists, backs up, restores, moves and removes named volumes."""

import math
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

import click

from zlayer.base.units import format_size
from zlayer.cli.confirm import confirm
from zlayer.cli.connection import connect, read_response
from zlayer.cli.families import see_also
from zlayer.cli.lazy import AliasGroup
from zlayer.cli.output import (
    Rows,
    format_age,
    format_table,
    names_of,
    output_option,
    print_for_programs,
    print_response,
    slashed_name,
)
from zlayer.cli.storage.download import save_download
from zlayer.cli.storage.volume_move import follow_move
from zlayer.errors import InvalidError, NotFoundError, UnreachableError
from zlayer.model.storage.volume_moves import MoveRequest, MoveView
from zlayer.model.storage.volumes import FormerView, VolumeRelease, VolumeView

PATH = "/api/v1/volumes"
CHUNK_BYTES = 1 << 18
NAME = "DEPLOYMENT/NAME[/REPLICA]"


@click.group(cls=AliasGroup)
def volume() -> None:
    """Named volumes. Each is on one node, and replicas that use it run there.

    \b
    Examples:
      zlayer volume ls
      zlayer volume backup shop/data > data.tar.zst
      zlayer volume restore shop/data data.tar.zst
      zlayer volume move shop/data db2
      zlayer volume rm shop/old
    """


@volume.command("ls")
@output_option
def list_volumes(output: str) -> None:
    """List volumes with their size. A volume's name is DEPLOYMENT/NAME, with /REPLICA if each replica has its own.

    Former copies follow on standard error, each with the command that brings it back.

    \b
    Examples:
      zlayer volume ls
      zlayer volume ls -o name
    """
    raw = connect().raw("GET", PATH, query={"usage": output != "name"})
    print_response(raw, output, list[VolumeView], _table, names_of)
    volumes = read_response(raw, list[VolumeView]) if output == "table" else []
    if any(volume.formers for volume in volumes):
        click.echo(f"\n{format_table(*_formers_table(volumes))}", nl=False, err=True)


@volume.command()
@click.argument("name", metavar=NAME)
@output_option
def describe(name: str, output: str) -> None:
    """Show one volume: its node, folder and size, and the services that use it.

    \b
    Example:
      zlayer volume describe shop/data
    """
    path, query = _parse_name(name)
    raw = connect().raw("GET", path, query=query)
    if not print_for_programs(raw, output, lambda: [read_response(raw, VolumeView).name]):
        click.echo(format_table(*_details_table(read_response(raw, VolumeView))), nl=False)


@volume.command("rm")
@click.argument("names", nargs=-1, required=True, metavar=f"{NAME}…")
@click.option(
    "-f", "--force", is_flag=True, help="Even if a deployed service uses the volume, as long as the service is stopped."
)
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
@click.option("--former", metavar="ID", default="", help="Delete only this former copy, to free its space.")
def remove(names: tuple[str, ...], force: bool, yes: bool, former: str) -> None:
    """Delete volumes with their data and former copies. Refused while a replica uses one.

    \b
    Examples:
      zlayer volume rm shop/old
      zlayer volume rm --force shop/data      the service then starts with an empty volume
    """
    targets = [_parse_name(name) for name in names]
    if former:
        _remove_former(names, former, yes=yes)
        return
    confirm(f"Delete {', '.join(names)} with all data?", yes=yes)
    for name, (path, query) in zip(names, targets, strict=True):
        connect().raw("DELETE", path, query={**query, "force": force}, timeout_s=None)
        click.echo(f"{name} removed")


@volume.command()
@click.argument("name", metavar=NAME)
@click.option("-o", "--output", metavar="FILE", help="Write the archive to this file. [standard output]")
@click.option("--freeze", is_flag=True, expose_value=False, help="Has no effect: each archive is consistent.")
def backup(name: str, output: str | None) -> None:
    """Write a volume's data as a tar archive, compressed by zstd. `zlayer volume restore` and tar can read it.

    The archive has the files of one moment: the replicas that use the volume are paused for the last changes, and their
    requests wait. Owners, permissions, attributes, ACLs and sparse files are kept. Redis saves its keys first.

    \b
    Examples:
      zlayer volume backup shop/data > data.tar.zst
      zlayer volume backup shop/data -o data.tar.zst
    """
    path, query = _parse_name(name)
    if output in (None, "-"):
        if sys.stdout.isatty():
            raise click.UsageError("an archive cannot be printed to a terminal: add -o FILE, or > FILE")
        for piece in _download_archive(name, path, query):
            sys.stdout.buffer.write(piece)
        sys.stdout.buffer.flush()
        return
    file = Path(output or "")
    count = save_download(file, _download_archive(name, path, query))
    click.echo(f"{name}: {format_size(count)} in {file}", err=True)


@volume.command(epilog=see_also("volume restore"))
@click.argument("name", metavar=NAME)
@click.argument("file", default="-", metavar="[FILE]")
@click.option("--replace", is_flag=True, help="Delete the volume's present data.")
@click.option("--node", metavar="NAME", help="The node for a new volume. [the node that answers]")
@click.option(
    "--size",
    "size_text",
    metavar="SIZE",
    help="The volume's size, such as 10Gi. [its present size, else the service's]",
)
def restore(name: str, file: str, replace: bool, node: str | None, size_text: str | None) -> None:
    """Restore a volume from an archive or a folder. FILE is `-` for standard input. A failed restore changes nothing.

    The volume must be new or empty, unless you add --replace. No replica may use it: type `zlayer stop` before, and
    `zlayer start` after.

    \b
    Examples:
      zlayer volume restore shop/data data.tar.zst
      zlayer volume restore shop/uploads ./uploads
      zlayer stop shop/db && zlayer volume restore --replace shop/data data.tar.zst && zlayer start shop/db
      ssh old zlayer volume backup shop/data | zlayer volume restore shop/data
    """
    path, query = _parse_name(name)
    query |= {"replace": str(replace).lower(), "node": node or "", "size_bytes": _parse_size(size_text)}
    target = f"{path}/archive?{urlencode(query)}"
    if file == "-":
        if sys.stdin.isatty():
            raise click.UsageError("there is no archive: name its FILE, or pipe it in")
        connect().upload(target, _read_chunks(0))
    elif Path(file).is_dir():
        from zlayer.cli.storage.folder_archive import pack_folder  # tarfile is slow to import

        connect().upload(target, pack_folder(Path(file)))
    else:
        try:
            with Path(file).open("rb") as archive:
                connect().upload(target, _read_chunks(archive.fileno()))
        except (FileNotFoundError, IsADirectoryError, PermissionError) as exc:
            raise NotFoundError(f"cannot read {file}", why=exc.strerror or "") from exc
    click.echo(f"{name} restored")


@volume.command()
@click.argument("name")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
def release(name: str, yes: bool) -> None:
    """Release volume NAME from its node: the next replica may start on any node, with a new and empty volume.

    Use it when the node is lost for good, and you do not need the data: `zlayer restore --all` brings that back.
    Refused while a replica uses the volume. Data on the node is not deleted.

    \b
    Example:
      zlayer volume release shop/data

    A lost volume with a standby or a regular copy is not released. The data on the node becomes a former copy,
    unless the next replica starts on that node again.
    """
    confirm(f"Let replicas start without the data of volume {name}?", yes=yes)
    released = connect().send("POST", f"{PATH}/release", VolumeRelease(name=name), VolumeView)
    click.echo(f"{released.name} is released from its node")
    for warning in released.warnings:
        click.echo(f"warning: {warning}", err=True)


@volume.command()
@click.argument("name", metavar=NAME)
@click.argument("node", required=False)
@click.option("--cancel", is_flag=True, help="Cancel the move; the services stay on their node.")
@click.option("--from-standby", is_flag=True, help="The volume's node is lost: use its regular copy on NODE.")
@click.option("--former", metavar="ID", default="", help="Use this former copy on NODE; `zlayer volume ls` lists them.")
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
@click.option("--no-wait", is_flag=True, help="Return once the move has started.")
def move(name: str, node: str | None, cancel: bool, from_standby: bool, former: str, yes: bool, no_wait: bool) -> None:
    """Move a volume to NODE, with the services that use it.

    The data is copied while the services run. Then they stop for some seconds, the rest is copied, and they start on
    NODE. If anything fails before that, they start again on the former node. The former copy is kept for 7 days;
    one that may have commits which its database lacks stays until you delete it.

    With --from-standby, the services start from the last regular copy (`standby: {every: 15m}`). Changes since then are
    lost, so the command shows the copy's age and asks. With --former, they start from a former copy, and the present
    data becomes one.

    \b
    Examples:
      zlayer volume move shop/data db2
      zlayer volume move shop/data db2 --from-standby
      zlayer volume move --cancel shop/data

    All volumes of these services move together. Before anything stops, zlayer checks that NODE has the space and may
    run the services. The volume of a service with `scale: {mode: per_node}` cannot move, because each node has its own
    replica.
    """
    path, query = _parse_name(name)
    path = f"{path}/move"
    if cancel == (node is not None) or cancel + from_standby + bool(former) > 1:
        raise click.UsageError("name the volume and its new node, or --cancel and the volume")
    if cancel:
        connect().raw("DELETE", path, query=query)
    else:
        if from_standby:
            _confirm_age(name, path.removesuffix("/move"), query, yes=yes)
        if former:
            found = _find_former(name, former)
            click.echo(f"The former copy is from before {found.why}, {format_age(found.at)} ago.", err=True)
            confirm("Stop the services, and start them from this copy? Their present data is kept.", yes=yes)
        asked = MoveRequest(node=node or "", from_standby=from_standby, former=former)
        connect().send("POST", f"{path}?{urlencode(query)}", asked, MoveView)
    if no_wait:
        click.echo(f"the move of volume {name} {'is being cancelled' if cancel else 'has started'}")
    else:
        follow_move(name, path, query)


def _find_former(name: str, former: str) -> FormerView:
    """Return a former copy of a volume. Raises NotFoundError, and InvalidError for the former data of a restore."""
    _parse_name(name)
    volumes = read_response(connect().raw("GET", PATH), list[VolumeView])
    found = [
        one for volume in volumes if volume.name.lower() == name.lower() for one in volume.formers if one.id == former
    ]
    if not found:
        raise NotFoundError(f"volume {name} has no former copy {former}", fix="zlayer volume ls")
    if "/" in former:
        fix = f"to use it: {found[0].command}; to delete it: zlayer volume rm {former}"
        raise InvalidError(f"{former} is a volume of its own", fix=fix)
    return found[0]


def _remove_former(names: tuple[str, ...], former: str, *, yes: bool) -> None:
    for name in names:
        _find_former(name, former)  # an older server has none, and would remove the volume itself
    confirm(f"Delete the former copy {former} of {', '.join(names)}?", yes=yes)
    for name in names:
        path, query = _parse_name(name)
        connect().raw("DELETE", path, query={**query, "former": former})
        click.echo(f"the former copy {former} of {name} is being removed")


def _confirm_age(name: str, path: str, query: dict[str, Any], *, yes: bool) -> None:
    """Print the age of a volume's regular copy, and ask whether to use it."""
    standby = read_response(connect().raw("GET", path, query=query), VolumeView).standby
    if standby is not None and standby.copied_at:  # otherwise the server refuses, and says more
        click.echo(f"The copy of {name} on {standby.node} is {format_age(standby.copied_at)} old.", err=True)
        confirm("Give up all later changes, and start from this copy?", yes=yes)


def _parse_name(name: str) -> tuple[str, dict[str, Any]]:
    """Return the API's path and query for a volume. Raises click.UsageError."""
    deployment, _, rest = name.partition("/")
    volume_name, _, replica = rest.partition("/")
    if (
        not deployment
        or not volume_name
        or (replica and not (replica.isascii() and replica.isdigit() and int(replica) > 0))
    ):
        raise click.UsageError(f"{name!r} is not {NAME}, e.g. shop/data; `zlayer volume ls` lists them")
    return f"{PATH}/{quote(deployment, safe='')}/{quote(volume_name, safe='')}", {"replica": int(replica or 0)}


def _download_archive(name: str, path: str, query: dict[str, Any]) -> Iterator[bytes]:
    with connect().download(f"{path}/archive", **query, freeze=True) as pieces:  # 0.7.0 pauses only on request
        try:
            yield from pieces
        except UnreachableError as exc:
            raise UnreachableError(
                f"the backup of {name} is incomplete",
                why=exc.why,
                fix="delete it; the log of the volume's node may say more",
            ) from exc


def _read_chunks(descriptor: int) -> Iterator[bytes]:
    while piece := os.read(descriptor, CHUNK_BYTES):
        yield piece


def _parse_size(text: str | None) -> int:
    if text is None:
        return 0
    from zlayer.spec import parse_memory

    try:
        return parse_memory(text)
    except ValueError as exc:
        raise click.UsageError(f"--size {text!r} is not a size such as 10Gi") from exc


def _table(data: list[VolumeView]) -> Rows:
    has_standby = any(volume.standby is not None for volume in data)
    head = ("NAME", "NODE", "USED", "SIZE", "USED BY", *(("STANDBY",) if has_standby else ()), "PROBLEM")
    return head, [
        (
            volume.name,
            _node_name(volume) or ("-" if volume.missing else "(released)"),
            *_used_and_total(volume),
            ", ".join(map(slashed_name, volume.users)) or "-",
            *((_describe_standby(volume),) if has_standby else ()),
            volume.problem or "-",
        )
        for volume in data
    ]


def _formers_table(data: list[VolumeView]) -> Rows:
    return ("FORMER COPY OF", "NODE", "FROM BEFORE", "AGE", "KEPT", "TO BRING IT BACK"), [
        (volume.name, former.node, former.why, format_age(former.at), _kept_for(former), former.command)
        for volume in data
        for former in volume.formers
    ]


def _kept_for(former: FormerView) -> str:
    if former.left_s is None:
        return "until removed"
    return f"{math.ceil(former.left_s / 86400)}d more" if former.left_s else "while it may be the last"


def _describe_standby(volume: VolumeView) -> str:
    """Return the node of the volume's regular copy, and the copy's age."""
    if volume.standby is None:
        return "-"
    age = f", {format_age(volume.standby.copied_at)} old" if volume.standby.copied_at else ": no copy yet"
    return f"{volume.standby.node or 'no node'}{age}"


def _node_name(volume: VolumeView) -> str:
    """Return the name of the volume's node. A removed node has no name, only an ID, which users do not know."""
    return "(removed)" if re.fullmatch(r"n[0-9a-f]{12}", volume.node) and volume.problem else volume.node


def _used_and_total(volume: VolumeView) -> tuple[str, str]:
    return (
        ("-", "-") if volume.use is None else (format_size(volume.use.used_bytes), format_size(volume.use.size_bytes))
    )


def _details_table(volume: VolumeView) -> Rows:
    used, total = _used_and_total(volume)
    rows = [
        ("node", _node_name(volume) or ("none" if volume.missing else "none: it was released")),
        ("folder", volume.use.folder if volume.use is not None else "-"),
        ("size", used if total == "-" else f"{used} of {total}"),
        ("mounted by", ", ".join(volume.services) or "no deployed service"),
        ("used by", ", ".join(map(slashed_name, volume.users)) or "-"),
        *([("standby", _describe_standby(volume))] if volume.standby is not None else []),
        *([("last copy", volume.standby.problem)] if volume.standby is not None and volume.standby.problem else []),
        *(("former copy", f"from before {one.why}, {format_age(one.at)} ago: {one.command}") for one in volume.formers),
    ]
    return ("VOLUME", volume.name), [*rows, *([("problem", volume.problem)] if volume.problem else [])]
