"""Prepares a command inside a container: the container's own process settings, with the reaper as first process and the
command's arguments. Used by both runtimes.

The reaper (csrc/oci/reaper.c) is the first process of each command, so that orphans of the command never become
children of the container's process 1. zlayer-oci passes its program as a descriptor.
"""

import asyncio
import contextlib
import os

import msgspec

from zlayer.node.runtime.bundle.apparmor import AppArmor
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.command import CommandSpec

REAPER = "/proc/self/fd/3"  # csrc/oci/reaper.h
MESSAGE_BYTES = 4096


class _Config(msgspec.Struct):
    """The only part of config.json that a command needs."""

    process: dict[str, object]


async def process_document(bundle: Bundle, spec: CommandSpec, apparmor: AppArmor) -> bytes:
    """Return `process` of the OCI runtime specification for the command: the container's privileges, user and folder
    (unless the command overrides them), and the container's environment with the command's variables.

    The runtime's own options are not used for that: crun's `--env` drops the container's variables. Also loads the
    container's AppArmor profile if it was removed from the kernel (aa-remove-unknown): otherwise the runtime would
    refuse the command.
    """
    process = msgspec.json.decode(bundle.config.read_bytes(), type=_Config).process
    if "apparmorProfile" in process and apparmor.is_gone():
        await asyncio.to_thread(apparmor.profile)
    container_env = process["env"]
    env = {"TERM": "xterm", **spec.env} if spec.terminal is not None else dict(spec.env)
    if spec.account is not None:
        env.setdefault("HOME", spec.account.home)
    kept_env = (
        [entry for entry in container_env if str(entry).partition("=")[0] not in env]
        if isinstance(container_env, list)
        else []
    )
    changed: dict[str, object] = {
        "args": [REAPER, *spec.argv],
        "env": [*kept_env, *(f"{name}={value}" for name, value in env.items())],
    }
    if spec.cwd:
        changed["cwd"] = spec.cwd
    if spec.account is not None:
        account = spec.account
        changed["user"] = {"uid": account.uid, "gid": account.gid, "additionalGids": list(account.groups)}
    if spec.terminal is not None or process.get("terminal"):  # the container's terminal is not the command's
        changed["terminal"] = spec.terminal is not None
    if spec.terminal is not None:
        changed["consoleSize"] = {"width": spec.terminal.columns, "height": spec.terminal.rows}
    return msgspec.json.encode(process | changed)


def read_oom_score(document: bytes) -> int:
    """Return the `oom_score_adj` of a `process` document. `crun exec` ignores it, and passes on its own."""
    return int(msgspec.json.decode(document).get("oomScoreAdj", 0))


def remove_env(document: bytes) -> bytes:
    """Return a `process` document, or a config.json that contains one, without its environment variables: containerd
    stores the document on its disk. zlayer-oci passes the complete document to the OCI runtime (csrc/oci/wrap.h)."""
    parsed = msgspec.json.decode(document)
    parsed.get("process", parsed)["env"] = []
    return msgspec.json.encode(parsed)


class RefusalPipe:
    """Receives from the reaper why a program could not be run; the exit code is 126 or 127 then."""

    def __init__(self, bundle: Bundle, name: str) -> None:
        self._path = bundle.folder / f"exec-{name}.words"
        os.mkfifo(self._path, 0o600)
        self._reader = os.open(self._path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)

    def read(self) -> str:
        """Return the reason, once the command has exited; "" if the program was run."""
        with contextlib.suppress(BlockingIOError):  # a process in the container has kept the other end open
            return os.read(self._reader, MESSAGE_BYTES).decode(errors="replace")
        return ""

    def close(self) -> None:
        """Idempotent."""
        if self._reader >= 0:
            os.close(self._reader)
            self._reader = -1
        self._path.unlink(missing_ok=True)
