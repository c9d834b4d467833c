"""Moves projects from Docker to zlayer: copies their volumes while they run, then stops them and deploys them.

Until the new services are ready, every failure starts the old containers again. If this process is killed meanwhile,
`guard.py` does that.
"""

import contextlib
import math
import socket
import time
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path
from urllib.parse import quote, urlencode

import click
import msgspec

from zlayer.base.changed_blocks import CopyListing
from zlayer.base.units import format_size
from zlayer.cli.app.deploy import print_late_warnings, wait_for_revision
from zlayer.cli.app.deploy_request import print_mistakes, request_plan
from zlayer.cli.app.wait import wait_until_removed
from zlayer.cli.docker.answers import check_answers, find_working
from zlayer.cli.docker.conversion import Planned
from zlayer.cli.docker.engine import GRACE_S, SWARM_SERVICE, Engine
from zlayer.cli.docker.folder_passes import FolderPasses
from zlayer.cli.docker.guard import Guard
from zlayer.cli.docker.image_transfer import send_images
from zlayer.cli.docker.inspected import Container
from zlayer.cli.docker.inventory import Inventory
from zlayer.cli.docker.mounts_core import list_users
from zlayer.cli.docker.projects_core import is_running
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.ship.delivery import Delivery
from zlayer.cli.ship.reading import read_file
from zlayer.client.api_client import ApiClient, ApiError, deployment_path
from zlayer.client.deploy import submit
from zlayer.errors import ConflictError, DeployFailedError, NotFoundError, ZlayerError
from zlayer.model.api import DeployRequest
from zlayer.model.deployment import Deployment
from zlayer.model.storage.passes_core import FROM_DOCKER, needs_another_pass
from zlayer.model.storage.volumes import VolumeView

EMPTY = msgspec.msgpack.encode(CopyListing(b""))
EMPTY_FOLDER_BYTES = 4096
REMOVAL_S = 60.0
RESTARTING = ("always", "on-failure")  # policies with which a new dockerd starts a container that was stopped
START_S = 30.0  # how long the ports of removed services may stay in use


class Move(msgspec.Struct, frozen=True):
    """One project on its way. `volumes`: the folders to copy, by the name of the volume. `images`: the ID of each image
    to send, by its name in the file."""

    planned: Planned
    file: Path
    deployment: Deployment
    request: DeployRequest
    volumes: dict[str, FolderPasses]
    images: dict[str, str]

    @property
    def name(self) -> str:
        """Return the deployment's name."""
        return self.deployment.name

    def copy_path(self, volume: str) -> str:
        """Return the API's path of the unfinished copy of a volume."""
        return f"{_volume_path(self.name, volume)}/copy"


def plan_move(client: ApiClient, planned: Planned, file: Path, deployment: Deployment, inventory: Inventory) -> Move:
    """Return a project's move. Raises ZlayerError when it cannot start."""
    request = Delivery(client, read_file(file, client)).send()
    if client.has_deployment(deployment.name):
        old = " ".join(one.short_name for one in planned.project.containers)
        runs_twice = is_running(planned.project)
        raise ConflictError(
            f"zlayer has a deployment {deployment.name} already",
            why="the containers in Docker run, too" if runs_twice else "the containers in Docker are stopped",
            fix=f"`zlayer status {deployment.name}` shows it. If it is another app, change `deployment:` in {file}. "
            f"If it is this project, to return to Docker: zlayer down {deployment.name}"
            + (f" && docker start {old}, and set their policy with `docker update --restart`" * (not runs_twice)),
        )
    volumes = {
        name: FolderPasses(Path(folder), is_compressed=client.is_remote) for name, folder in inventory.folders.items()
    }
    for known in client.get("/api/v1/volumes", list[VolumeView], usage=True) if volumes else ():
        name = known.name.removeprefix(f"{deployment.name}/")
        if name in volumes and known.use is not None and (known.use.used_bytes or 0) > EMPTY_FOLDER_BYTES:
            fix = f"to replace it by Docker's data, and lose what was written on zlayer: zlayer volume rm {known.name}"
            raise ConflictError(f"volume {known.name} has data in zlayer", fix=fix)
    return Move(planned, file, deployment, request, volumes, inventory.images)


def switch(
    client: ApiClient,
    engine: Engine,
    moves: Sequence[Move],
    routers: Sequence[Container],
    wait_s: float,
    *,
    lock: socket.socket,
) -> None:
    """Move all projects together. `routers`: proxies that hold their ports and serve no others. `lock`: from
    `lock_host`. Raises ZlayerError."""
    names = ", ".join(move.name for move in moves)
    running = [one for move in moves for one in move.planned.project.containers if one.state.running]
    running += [one for one in routers if one.state.running]
    targets = [*dict.fromkeys(engine.start_target(one) for one in running)]
    images = {name: image for move in moves for name, image in move.images.items()}
    for line in send_images(client, engine, images):
        click.echo(line, err=True)
    for move in moves:
        for warning in request_plan(client, move.request).warnings:
            click.echo(f"warning: {warning}", err=True)
    paths = [move.copy_path(volume) for move in moves for volume in move.volumes]
    try:
        _copy_while_running(client, moves, names)
        # Before the containers stop, since the node reads the copies of large files for that
        listings = {path: client.raw("GET", path, timeout_s=None) for path in paths}
        working = {move.name: find_working(move.planned.project, move.deployment) for move in moves}
        _check_still_running(engine, running)
        _check_other_users(engine, moves, {one.id for one in running})
    except BaseException:
        for path in paths:
            with contextlib.suppress(ZlayerError):
                client.raw("DELETE", path, timeout_s=None)
        raise
    grace_s = max((GRACE_S, *(one.config.stop_timeout for one in running)))
    with Guard(engine.host, targets, grace_s=grace_s, lock=lock) as guard:
        click.echo(f"stopping {names} in Docker. If this command is killed now, Docker starts it again", err=True)
        stopped_at = time.monotonic()
        deployed: list[Move] = []
        guard.arm()
        try:
            _stop(engine, running)
            rest = sum(
                _copy(client, move, name, "last", listings[move.copy_path(name)])
                for move in moves
                for name in move.volumes
            )
            _check_other_users(engine, moves, ())
            click.echo(f"copied the rest in {time.monotonic() - stopped_at:.0f} s: {format_size(rest)}", err=True)
            click.echo(
                f"{names} starts on zlayer. If this command is killed now: zlayer status {moves[0].name}", err=True
            )
            guard.disarm()
            accepted = []
            for move in moves:
                deployed.append(move)
                with print_mistakes(move.request):
                    accepted.append(submit(client, _with_public_ports(client, move.request)))
            for one in accepted:
                ready = wait_for_revision(client, one.name, one.revision, timeout_s=wait_s, is_erased=True)
                check_answers(client, ready, working[one.name])
        except BaseException as exc:
            guard.arm()
            _return(client, engine, moves, deployed, targets)
            if isinstance(exc, ZlayerError):
                raise DeployFailedError(
                    f"{names} runs in Docker again, as before", why=str(exc), fix="correct the file, and repeat this"
                ) from exc
            raise
        guard.disarm()
    _keep_stopped(engine, [*(one for move in moves for one in move.planned.project.containers), *routers])
    click.echo(f"{names} runs on zlayer. It stood still for {time.monotonic() - stopped_at:.0f} s")
    for one in accepted:
        print_late_warnings(client, one, is_first_judged=False)  # `check_answers` has compared them with Docker's
    if old := ", ".join(one.short_name for one in running):
        click.echo(f"the old containers and their volumes stay in Docker until you remove them: {old}", err=True)
        click.echo(f"to return to them: {describe_way_back([move.name for move in moves], running)}", err=True)


def describe_way_back(deployments: Sequence[str], containers: Sequence[Container]) -> str:
    """Return the commands that undo a switch. Only they have the restart policies that `_keep_stopped` removes."""
    commands = [f"zlayer down {name}" for name in deployments]
    plain = [one for one in containers if SWARM_SERVICE not in one.labels]
    for policy in RESTARTING:
        if names := [one.short_name for one in plain if one.host_config.restart_policy.name == policy]:
            commands.append(f"docker update --restart {policy} {' '.join(names)}")
    commands += [f"docker start {' '.join(one.short_name for one in plain)}"] if plain else []
    return " && ".join(commands) + ("; then scale the services of Swarm up again" if plain != [*containers] else "")


def _check_still_running(engine: Engine, containers: Sequence[Container]) -> None:
    """Raise ConflictError if a container was stopped or replaced since the file was compared with it."""
    for container in containers:
        with contextlib.suppress(NotFoundError):
            if engine.inspect(container.id).state.running:
                continue
        raise ConflictError(
            f"{container.short_name} was stopped or replaced during the copy",
            why="another program manages the container; this command has stopped nothing",
            fix="repeat this",
        )


def _check_other_users(engine: Engine, moves: Sequence[Move], expected: Collection[str]) -> None:
    """Raise ConflictError if a container uses a copied folder now, except for those with the `expected` IDs."""
    host = moves[0].planned.facts.host
    moving = {container.id for move in moves for container in move.planned.project.containers}
    checked = {one.id for one in host.containers if one.state.running and one.id not in moving}  # by the inventory
    others = engine.list_running(besides={*checked, *expected})
    for move in moves:
        for name, passes in move.volumes.items():
            if users := list_users(str(passes.folder), move.planned.project.containers, others):
                raise ConflictError(
                    f"{users[0].short_name} was started during the copy, and uses the volume {name}",
                    fix="stop the program that starts it, such as a systemd unit or a cron job, and repeat this",
                )


def _keep_stopped(engine: Engine, containers: Sequence[Container]) -> None:
    """Keep Docker from starting containers after a reboot, which it does with some restart policies."""
    for one in containers:
        if one.host_config.restart_policy.name in RESTARTING and SWARM_SERVICE not in one.labels:
            try:
                engine.forget_restarts(one.id)
            except ZlayerError as exc:
                command = f"docker update --restart no {one.short_name}"
                click.echo(f"warning: Docker would start it again after a reboot; type: {command} ({exc})", err=True)


def _copy_while_running(client: ApiClient, moves: Sequence[Move], names: str) -> None:
    volumes = [(move, volume) for move in moves for volume in move.volumes]
    texts, former_s = [], math.inf
    for number in range(FROM_DOCKER.most):
        started_at = time.monotonic()
        part = "next" if number else "first"
        sent = 0
        for move, volume in volumes:
            try:
                copied = client.raw("GET", move.copy_path(volume), timeout_s=None) if number else EMPTY
                sent += _copy(client, move, volume, part, copied)
            except ApiError as exc:  # a folder became a file meanwhile; the next pass repairs that
                if exc.status != HTTPStatus.BAD_REQUEST or number == FROM_DOCKER.most - 1:
                    raise
        took_s = time.monotonic() - started_at
        texts.append(f"{format_size(sent)} in {took_s:.0f} s")
        if not needs_another_pass(took_s, number + 1, former_s, FROM_DOCKER):
            break
        former_s = took_s
    if volumes:
        click.echo(f"copied while {names} runs: {', '.join(texts)}", err=True)


def _copy(client: ApiClient, move: Move, volume: str, part: str, copied: bytes) -> int:
    """Send what differs from the copy of a volume, and return its size. `copied`: what the copy contains."""
    passes = move.volumes[volume]
    sizes = [
        one.size_bytes for service in move.deployment.services.values() for one in service.volumes if one.name == volume
    ]
    query = {"part": part, "size_bytes": max((size for size in sizes if size), default=0)}
    if part == "first":
        query["needed_bytes"] = passes.measure()
    with StatusLine() as line:
        pieces = _reported(passes.read(copied, is_last=part == "last"), f"{move.name}/{volume}", line)
        client.upload(f"{move.copy_path(volume)}?{urlencode(query)}", pieces)
    passes.accept()
    return passes.sent_bytes


def _reported(pieces: Iterator[bytes], name: str, line: StatusLine) -> Iterator[bytes]:
    count = 0
    for piece in pieces:
        yield piece
        count += len(piece)
        line.show(f"{name}: {format_size(count)} copied")


def _stop(engine: Engine, containers: Sequence[Container]) -> None:
    """Stop all containers: first those without volumes, which may use the databases among the others."""
    first = [one for one in containers if not any(mount.rw for mount in one.mounts)]
    for group in (first, [one for one in containers if one not in first]):
        if group:
            with ThreadPoolExecutor(len(group)) as pool:
                list(pool.map(engine.stop, group))


def _return(
    client: ApiClient, engine: Engine, moves: Sequence[Move], deployed: Sequence[Move], targets: Sequence[str]
) -> None:
    """Remove what was deployed, start the old containers, and delete the copies of their volumes."""
    click.echo("starting the old containers again", err=True)
    if deployed:
        click.echo("what the services wrote to their volumes on zlayer since the switch is discarded", err=True)
    for move in deployed:
        with contextlib.suppress(ZlayerError):
            client.raw("DELETE", deployment_path(move.name))
            wait_until_removed(client, move.name, timeout_s=REMOVAL_S)
    try:
        engine.start_all(targets, within_s=START_S)
    except ZlayerError as exc:
        start = f"docker start {' '.join(target for target in targets if ':' not in target)}"
        raise DeployFailedError("Docker cannot start the old containers", why=str(exc), fix=start) from exc
    for path in (_volume_path(move.name, volume) for move in moves for volume in move.volumes):
        with contextlib.suppress(ZlayerError):  # these volumes had no data before the copy
            client.raw("DELETE", f"{path}/copy", timeout_s=None)
            client.raw("DELETE", path, query={"force": True}, timeout_s=None)


def _volume_path(deployment: str, volume: str) -> str:
    return f"/api/v1/volumes/{quote(deployment, safe='')}/{quote(volume, safe='')}"


def _with_public_ports(client: ApiClient, request: DeployRequest) -> DeployRequest:
    """Return the request with a yes to public databases, which were public in Docker, unless data is at risk, too."""
    losses = [loss for loss in request_plan(client, request).losses if loss.confirmed_by]
    if not losses or any(loss.kind != "service" for loss in losses):
        return request
    for loss in losses:
        click.echo(f"warning: as in Docker, {loss.line}", err=True)
    return msgspec.structs.replace(request, accepts_losses=True)
