"""restic and its repositories in memory. The product builds each command line, and reads each output."""

import asyncio
import dataclasses
import json
import secrets
from collections.abc import AsyncIterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, NamedTuple, Self

from histories.virtual_time import VirtualClock
from zlayer.errors import DataBackupError
from zlayer.model.storage.data import NO_REPOSITORY
from zlayer.node.agent.data.restic import Stored
from zlayer.node.agent.data.restic_core import WRONG_PASSWORD, describe_exit

RUN_S = 0.4


class Saved(NamedTuple):
    """A snapshot."""

    at: float
    tags: tuple[str, ...]
    file: str
    content: bytes
    author: str  # only the test knows it


@dataclasses.dataclass
class Repository:
    passwords: set[str]
    snapshots: dict[str, Saved] = dataclasses.field(default_factory=dict)


class Buckets:
    """All targets of a history."""

    def __init__(self) -> None:
        self.repositories: dict[str, Repository] = {}  # by address
        self.authors: dict[str, str] = {}  # by restic's cache folder: the server that this machine follows
        self.changers: set[str] = set()  # servers that have changed an object, also a lock
        self.deletions: list[tuple[str, float, Saved]] = []  # by whom, when, what
        self.written: list[Saved] = []
        self.listings = 0
        self.is_unreachable = False

    def copy(self, target: str) -> dict[str, Repository]:
        """Return the repositories of one target as they are now."""
        own = {address: one for address, one in self.repositories.items() if address.startswith(f"{target}/")}
        return {address: Repository(set(one.passwords), dict(one.snapshots)) for address, one in own.items()}

    def delete(self, start: str) -> None:
        self.repositories = {name: one for name, one in self.repositories.items() if not name.startswith(start)}


class Process:
    """Stands for `ResticProcess`."""

    def __init__(self, buckets: Buckets, argv: Sequence[str], env: Mapping[str, str], *_: object, **more: Any) -> None:
        self._buckets, self._address = buckets, env["RESTIC_REPOSITORY"]
        self._argv, self._locks = [word for word in argv if word != "--no-lock"], "--no-lock" not in argv
        self._passwords = (env["RESTIC_PASSWORD"], *more.get("former_passwords", ()))
        self._author = buckets.authors.get(env["RESTIC_CACHE_DIR"], "the command")
        self._input, self._started_at = b"", VirtualClock().now()

    async def __aenter__(self) -> Self:
        await asyncio.sleep(RUN_S)
        if self._buckets.is_unreachable:
            raise describe_exit(self._argv[0], "Fatal: unable to open config file: dial tcp: i/o timeout")
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    async def write(self, data: bytes) -> None:
        self._input += data

    async def read(self) -> AsyncIterator[bytes]:
        yield self._find(self._argv[1]).content

    async def finish_saving(self) -> Stored:
        name, (file,) = secrets.token_hex(32), self._values("--stdin-filename")
        saved = Saved(self._started_at, self._values("--tag"), file, self._input, self._author)
        self._open().snapshots[name] = saved
        self._buckets.written.append(saved)
        return Stored(name[:8], len(self._input), len(self._input))

    async def finish(self) -> str:
        if self._argv == ["init"]:
            self._buckets.repositories[self._address] = Repository({self._passwords[0]})
        repository = self._open()
        match self._argv:
            case ["snapshots", *_]:
                self._buckets.listings += 1
                listed = [
                    {"id": name, "time": datetime.fromtimestamp(one.at, UTC).isoformat(), "tags": one.tags}
                    for name, one in repository.snapshots.items()
                    if {*self._values("--tag")} <= {*one.tags}
                ]
                return json.dumps(listed)
            case ["forget", *names]:
                for name in [name for name in repository.snapshots if name.startswith(tuple(names))]:
                    self._buckets.deletions.append((self._author, self._started_at, repository.snapshots.pop(name)))
            case ["restore", name, *_]:
                (Path(*self._values("--target")) / self._find(name).file).write_bytes(self._find(name).content)
            case ["key", "list", *_]:
                return json.dumps(
                    [{"id": one, "current": one == self._passwords[0]} for one in sorted(repository.passwords)]
                )
            case ["key", "add", *_]:
                repository.passwords.add(self._input.decode())
            case ["key", "remove", name]:
                if name not in repository.passwords:
                    raise DataBackupError("restic key failed", why=f"no matching ID found for prefix {name}")
                repository.passwords.remove(name)
            case [command, *_]:
                assert command in ("init", "unlock", "dump"), self._argv
        return ""

    def _values(self, option: str) -> tuple[str, ...]:
        return tuple(self._argv[at + 1] for at, word in enumerate(self._argv) if word == option)

    def _open(self) -> Repository:
        repository = self._buckets.repositories.get(self._address)
        if repository is None or repository.passwords.isdisjoint(self._passwords):
            raise DataBackupError(f"restic {self._argv[0]} failed", why=WRONG_PASSWORD if repository else NO_REPOSITORY)
        if self._locks or self._argv[0] not in ("snapshots", "dump", "restore"):
            self._buckets.changers.add(self._author)
        return repository

    def _find(self, start: str) -> Saved:
        found = [one for name, one in self._open().snapshots.items() if name.startswith(start)]
        if not found:
            raise DataBackupError(f"restic {self._argv[0]} failed", why=f"no matching ID found for prefix {start}")
        return found[0]
