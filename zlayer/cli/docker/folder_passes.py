"""Runs the passes of `zlayer.base.folder_passes` for a command, in the form that `PUT /api/v1/volumes/…/copy` takes."""

import asyncio
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from zlayer.base.changed_blocks import CopyListing
from zlayer.base.folder_passes import PassSender
from zlayer.errors import HostError


class FolderPasses:
    """The passes over one folder. `sent_bytes`: the size of the files in the last pass."""

    def __init__(self, folder: Path, *, is_compressed: bool) -> None:
        self.folder = folder
        self.sent_bytes = 0
        self._is_compressed = is_compressed
        self._sender = PassSender(folder, asyncio.to_thread, _sync)
        self._started_at = 0.0  # of the last accepted pass
        self._next_started_at = 0.0

    def measure(self) -> int:
        """Return the size of all files. Raises HostError."""
        return asyncio.run(self._sender.compare(CopyListing(files=b"", blocks={}), 0.0, is_last=False)).packed_bytes

    def read(self, copied: bytes, *, is_last: bool) -> Iterator[bytes]:
        """Yield one pass. `copied`: the answer to `GET …/copy`. The last pass must run while nobody writes.

        Raises HostError, MissingToolError.
        """
        self._next_started_at, copy = time.time(), msgspec.msgpack.decode(copied, type=CopyListing)
        with asyncio.Runner() as runner:
            changes = runner.run(self._sender.compare(copy, self._started_at, is_last=is_last))
            pieces = self._sender.read(changes, is_last=is_last, is_compressed=self._is_compressed)

            async def read_piece() -> bytes:
                return await anext(pieces, b"")

            try:
                # Not `runner.run`, which would format each piece as a text when it restores the handler of SIGINT
                while piece := runner.get_loop().run_until_complete(read_piece()):
                    yield piece
            except OSError as exc:
                raise HostError("the volume cannot be read", where=str(self.folder), why=str(exc)) from exc
            except GeneratorExit:  # the upload has failed
                runner.get_loop().run_until_complete(pieces.aclose())
                raise
        self.sent_bytes = changes.packed_bytes + self._sender.block_bytes

    def accept(self) -> None:
        """Note that the copy has the last pass: the next one leaves out what has not changed since."""
        self._started_at = self._next_started_at


def _sync(folder: Path) -> None:
    subprocess.run(["sync", "--file-system", str(folder)], stdin=subprocess.DEVNULL, check=False)
