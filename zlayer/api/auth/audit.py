"""Logs every write through the API with caller, origin and result: to the node's log, and to a file that can be
queried."""

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from zlayer.api.auth.callers import PEER, WRITTEN, Peer
from zlayer.api.problems import REQUEST_ID
from zlayer.base.aio import Wakeup, in_thread
from zlayer.base.disk_space import limit_log_bytes
from zlayer.base.files import append_to_log
from zlayer.model.security.access import WriteEntry
from zlayer.security.access import PRINCIPAL, Principal

log = logging.getLogger(__name__)

CUT = 0  # status of a request that was cut before its response
FILE_BYTES = 8 << 20  # size at which the file is rotated; one old file is kept
DISK_SHARE = 1 / 1000  # the same on a small disk
MAX_QUEUED = 10_000  # queued entries while the disk is slow; further entries are only in the node's log

_READS = ("GET", "HEAD", "OPTIONS")
_NOT_LOGGED = (401, 429)  # anonymous or too frequent requests are counted, not logged
_MAX_TEXT = 200


class WriteLog:
    """Writes the audit log. Call `turn` in a loop."""

    def __init__(self, path: Path, sign_ins: Path | None = None) -> None:
        """`sign_ins`: log of the people who signed in at endpoints of this node; `read` returns its entries, too."""
        self._path = path
        self._sign_ins = sign_ins
        self._queued: list[WriteEntry] = []
        self._has_entries = Wakeup()
        self._lock = asyncio.Lock()

    def note(self, entry: WriteEntry) -> None:
        """Queue an entry for the audit log."""
        if len(self._queued) < MAX_QUEUED:
            self._queued.append(entry)
            self._has_entries.notify()

    async def turn(self) -> None:
        """Wait for entries and write them. Raises OSError; the entries stay queued then."""
        await self._has_entries.wait()
        await self.flush()

    async def flush(self) -> None:
        """Write the queued entries now. Raises OSError."""
        async with self._lock:
            entries = tuple(self._queued)
            if entries:
                await in_thread(self._append, entries)
                del self._queued[: len(entries)]

    async def read(self, limit: int) -> Sequence[WriteEntry]:
        """Return the newest entries, the oldest first. Raises OSError."""
        async with self._lock:
            queued = tuple(self._queued)
            return (*await in_thread(self._read_newest, limit), *queued)[-limit:]

    def _append(self, entries: Sequence[WriteEntry]) -> None:
        max_bytes = limit_log_bytes(self._path, FILE_BYTES, DISK_SHARE)
        append_to_log(self._path, b"".join(msgspec.json.encode(entry) + b"\n" for entry in entries), max_bytes)

    def _read_newest(self, limit: int) -> list[WriteEntry]:
        entries = _read_newest(self._path, limit)
        if self._sign_ins is not None and (sign_ins := _read_newest(self._sign_ins, limit)):
            entries = sorted((*entries, *sign_ins), key=lambda entry: entry.at)
        return entries


def _read_newest(log_path: Path, limit: int) -> list[WriteEntry]:
    entries: list[WriteEntry] = []
    for path in (log_path, log_path.with_name(f"{log_path.name}.1")):
        if len(entries) < limit and path.exists():
            entries = [*_decode_lines(path.read_bytes().splitlines()[-(limit - len(entries)) :]), *entries]
    return entries


def _decode_lines(lines: Sequence[bytes]) -> list[WriteEntry]:
    """Decode lines, except damaged ones: a power failure may leave half a line."""
    entries = []
    for line in lines:
        try:
            entries.append(msgspec.json.decode(line, type=WriteEntry))
        except (msgspec.MsgspecError, ValueError):
            continue
    return entries


def note_write(scope: Mapping[str, Any], status: int, writes: WriteLog | None) -> None:
    """Log a write, or a refused or failed attempt. Successful reads are not logged."""
    written = dict(scope.get(WRITTEN) or {})
    is_refused = status >= 400 or status == CUT
    if not written and (scope["method"] in _READS or not is_refused or status in _NOT_LOGGED):
        return
    action = str(written.pop("action", f"{scope['method']} {scope['path'][:_MAX_TEXT]}"))
    deployment, request_id = str(written.pop("deployment", "")), str(scope.get(REQUEST_ID, ""))
    caller, origin = _identify_caller(scope)
    fields = {"action": action, "deployment": deployment, **written, **caller, **origin}
    fields |= {"status": status, "request_id": request_id}
    log.log(logging.WARNING if is_refused else logging.INFO, _EVENT[is_refused], extra=fields)
    if writes is not None:
        entry = WriteEntry(
            at=time.time(),
            action=action,
            deployment=deployment,
            caller=caller["caller"],
            origin=str(origin.get("address") or (f"pid {origin['pid']}" if "pid" in origin else "another server")),
            status=status,
            request_id=request_id,
            details={name: str(value)[:_MAX_TEXT] for name, value in written.items()},
        )
        writes.note(entry)


_EVENT = {False: "api write", True: "api write refused"}


def _identify_caller(scope: Mapping[str, Any]) -> tuple[dict[str, str], dict[str, object]]:
    """Return the fields that identify the caller and the origin of the request."""
    peer, principal = scope.get(PEER), scope.get(PRINCIPAL)
    caller = {"caller": principal.name if isinstance(principal, Principal) else ""}
    if isinstance(peer, Peer):
        return caller, {"uid": peer.uid, "pid": peer.pid}
    return caller, {"address": (scope.get("client") or ("",))[0]}
