"""The runtime of this node: chosen once, saved, and changed only while it has no containers.

If the runtime changed automatically when another one is installed, every container would start a second time.
"""

import logging
import os
import shutil
import socket
from pathlib import Path
from typing import Literal

import msgspec

from zlayer.base.files import make_folder, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.daemon.installation.instance import InstanceLock
from zlayer.daemon.installation.owner import check_installation
from zlayer.errors import ConfigError, ConflictError, MissingToolError, RecordUnreadableError, ZlayerError
from zlayer.node.runtime import Phase, create_runtime, find_oci_problem, has_crun_profile

log = logging.getLogger(__name__)

AUTO = "auto"
SEARCH_PATH = os.pathsep.join(("/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"))
OciBinary = Literal["runc", "crun"]


class RuntimeChoice(msgspec.Struct, frozen=True):
    """`agent/runtime.json`."""

    runtime: Literal["oci", "containerd"]
    oci_binary: OciBinary
    why: str = ""  # reason for the choice, for messages
    version: int = 1


CHOICE = FileFormat(RuntimeChoice)


async def with_chosen_runtime(config: Config, paths: Paths) -> Config:
    """Return the configuration with this node's runtime; the first call chooses and saves it.

    Raises ConfigError when the configuration names another runtime, MissingToolError when none can be used.
    """
    if config.runtime == "mock":
        return config
    known = read_choice(paths)
    if known is None:
        known = await _decide(config, paths)
        write_choice(paths, known)
    elif known.oci_binary == "crun" and has_crun_profile():
        await _log_crun_problem(config, paths)
    for configured, chosen, option in (
        (config.runtime, known.runtime, "--runtime"),
        (config.oci_binary, known.oci_binary, "--oci-binary"),
    ):
        if configured not in (AUTO, chosen):
            raise ConfigError(
                f"this node uses {chosen}, not {configured}",
                where=option,
                why="one runtime does not see the containers of the other",
                fix=f"omit {option}, or: zlayer node drain, stop zlayer serve, zlayer node set-runtime …",
            )
    return msgspec.structs.replace(config, runtime=known.runtime, oci_binary=known.oci_binary)


async def change_runtime(config: Config, paths: Paths) -> RuntimeChoice:
    """Change the node's runtime; the caller holds the instance's lock.

    Raises ConflictError while the old runtime has containers, MissingToolError when the new one cannot be used.
    """
    before = read_choice(paths)
    if before is not None:
        old = create_runtime(
            msgspec.structs.replace(config, runtime=before.runtime, oci_binary=before.oci_binary), paths
        )
        try:
            remaining = []
            for state in await old.list():
                if state.phase is Phase.STOPPED:  # the node was stopped before it could clean up
                    await old.delete(state.id)
                else:
                    remaining.append(state)
            if not remaining:
                await old.uninstall()
        finally:
            await old.close()
        if remaining:
            raise ConflictError(
                f"{before.runtime} has {len(remaining)} running containers on this node",
                why="the new runtime would not see them, and start each a second time",
                fix="start zlayer serve, run `zlayer node drain`, stop zlayer serve, and try again",
            )
    choice = await _decide(config, paths)
    write_choice(paths, choice)
    return choice


def read_choice(paths: Paths) -> RuntimeChoice | None:
    """Return the saved choice; None before the first choice. Raises RecordUnreadableError, FormatTooNewError."""
    try:
        data = paths.runtime_choice.read_bytes()
    except FileNotFoundError:
        return None
    try:
        return CHOICE.decode_file(data, paths.runtime_choice)
    except ValueError as exc:
        raise RecordUnreadableError(
            "cannot determine which runtime this node uses",
            where=str(paths.runtime_choice),
            why=str(exc),
            fix='write {"runtime": "oci", "oci_binary": "runc"} there, with the runtime of the present containers',
        ) from exc


def write_choice(paths: Paths, choice: RuntimeChoice) -> None:
    """Save the choice durably. Raises OSError."""
    make_folder(paths.runtime_choice.parent)
    write_atomically(paths.runtime_choice, msgspec.json.encode(choice) + b"\n")


async def _log_crun_problem(config: Config, paths: Paths) -> None:
    """Test crun again, because its profile may be newer than the choice. The node keeps crun, which has its
    containers."""
    try:
        why = await find_oci_problem("crun", config.instance, paths)
    except ZlayerError as exc:
        why = str(exc)
    if why:
        fix = "zlayer node drain, stop zlayer serve, zlayer node set-runtime oci --oci-binary runc"
        log.error("crun fails its self-test", extra={"why": why, "fix": fix})


async def _decide(config: Config, paths: Paths) -> RuntimeChoice:
    runtime, why = _runtime(config)
    binary, about = await _oci_binary(config, paths)
    return RuntimeChoice(runtime, binary, f"{why}; {about}")


def _runtime(config: Config) -> tuple[Literal["oci", "containerd"], str]:
    has_conmon = shutil.which("conmon", path=SEARCH_PATH) is not None
    answers = _listens(config.containerd_socket)
    match config.runtime:
        case "oci" if has_conmon:
            return "oci", "configured"
        case "containerd" if answers:
            return "containerd", "configured"
        case "auto" if has_conmon:
            return "oci", "conmon is installed, and no daemon is needed"
        case "auto" if answers:
            return "containerd", "conmon is not installed, and containerd answers"
        case "containerd":
            raise MissingToolError(
                "containerd does not answer", where=config.containerd_socket, fix="systemctl enable --now containerd"
            )
        case "oci" | "auto":
            raise MissingToolError("conmon is not installed", fix="zlayer setup")
        case other:
            raise ConfigError(f"unknown runtime {other!r}", where="--runtime", fix="auto, oci or containerd")


async def _oci_binary(config: Config, paths: Paths) -> tuple[OciBinary, str]:
    """Choose crun where it works, because it starts containers in two thirds of runc's time; else runc. Where AppArmor
    has a profile for crun, the order is reversed."""
    candidates: tuple[OciBinary, ...]
    reasons: list[str] = []
    match config.oci_binary:
        case "runc":
            candidates = ("runc",)
        case "crun":
            candidates = ("crun",)
        case "auto" if has_crun_profile():
            candidates = ("runc", "crun")
            reasons.append("AppArmor has a profile for crun")
        case "auto":
            candidates = ("crun", "runc")
        case other:
            raise ConfigError(f"unknown OCI runtime {other!r}", where="--oci-binary", fix="auto, runc or crun")
    for name in candidates:
        reason = await find_oci_problem(name, config.instance, paths)
        if not reason:
            return name, "; ".join([*reasons, f"{name} works here"])
        reasons.append(f"{name}: {reason}")
    raise MissingToolError("no OCI runtime works on this machine", why="; ".join(reasons), fix="zlayer setup")


def _listens(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as channel:
        channel.settimeout(1.0)
        try:
            channel.connect(path)
        except OSError:
            return False
    return Path(path).is_socket()


async def set_runtime(config: Config) -> str:
    """`zlayer node set-runtime`: change the runtime, and return the new one with the reason. Raises AlreadyRunningError
    while the node serves."""
    paths = Paths.of(config)
    lock = InstanceLock(paths, config.instance)
    try:
        check_installation(config, paths)
        choice = await change_runtime(config, paths)
    finally:
        lock.release()
    return f"{choice.runtime} with {choice.oci_binary}: {choice.why}"
