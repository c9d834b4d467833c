"""A real PostgreSQL with a continuous backup, and checks of its target by restic and the tools of PostgreSQL."""

import base64
import gzip
import hashlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
from apps.images.layers import build, unpack
from apps.images.programs import RESTIC
from apps.images.publish import write_layout
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from rig.data import pieces as sample
from rig.data.postgres import BINARIES
from rig.data.postgres_writer import Writer
from rig.data.s3_target import KEY, SECRET
from rig.instance import Instance
from rig.namespaces import need
from rig.specs import deployment
from zlayer.model.storage.histories_core import (
    BASE_CONTENT,
    BASE_FILE,
    CONTENT_FILE,
    PIECE_FILE,
    Base,
    BaseContent,
    Piece,
    Run,
    find_runs,
    format_lsn,
    piece_tags,
    pieces_repository,
    read_bases,
    read_pieces,
)
from zlayer.node.agent.data.snapshots_core import Snapshot

PIECES = pieces_repository("shop", "db")
PASSWORD, PORT = "it's $1: #x", 15432
NOTHING = {"schedule": "never", "proof": {"every": "never"}}
CONTINUOUS = {"continuous": {"every": "10s"}}
# $1: timeline. $2: the end of the WAL. The input is the base with its WAL. Prints the number of commits.
_VERIFY = """\
set -e
folder=$(mktemp -d -p /var/tmp)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
tar -xiz
pg_verifybackup -q .
start=$(sed -n 's/^START WAL LOCATION: \\([^ ]*\\).*/\\1/p' backup_label)
pg_waldump -p pg_wal -t "$1" -s "$start" -e "$2" -r Transaction >records
grep -c COMMIT records || :
"""


def write_postgres(folder: Path, major: int) -> str:
    """Return the name of an image that is like the official one. Its layout is written to the folder once."""
    if not (folder / str(major)).exists():
        write_layout(folder / str(major), [f"postgres:{major}"])
    return f"oci:{folder / str(major)}"


def use_newest_restic(node: Instance) -> None:
    unpack(build(RESTIC["newest"]), node.base / "restic")
    node.inside("mount", "--bind", str(next(node.base.glob("restic/usr/**/bin/restic"))), need("restic", "restic"))


def sql_without_node(pid: int, *statements: str) -> str:
    """Like `Shop.sql`, while no control process runs. `pid`: that of the database's container."""
    psql = (BINARIES / "psql", "-h", f"/proc/{pid}/root/tmp", "-U", "shop", "-qAtX", "-v", "ON_ERROR_STOP=1")
    words = [f"--command={statement}" for statement in statements]
    done = subprocess.run([*psql, *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


class Shop:
    """The deployment `shop` with the database `db`, whose user and database are `shop`, too."""

    def __init__(self, node: Instance, images: Path) -> None:
        """`node` must run. `images`: a folder for `write_postgres`."""
        self.node = node
        self._images = images
        self._addresses: dict[str, str] = {}
        self._passwords: dict[str, str] = {}
        node.zlayer("secret", "set", "db", "--grant", "shop", piped=PASSWORD)

    def add_target(self, name: str = "offsite", address: str = "") -> str:
        """Add a target, by default a folder, and return its address."""
        address = self._addresses[name] = address or str(self.node.base / name)
        self.node.add_target(name, address, piped=f"{KEY}\n{SECRET}\n")
        return address

    def file(self, major: int = 17, *, backup: dict[str, Any] | None = None, **fields: object) -> str:
        """Return the deployment file. By default, changes are uploaded every 10 s, and there are no dumps or proofs."""
        check = {"type": "command", "command": ["pg_isready", "-h", "127.0.0.1", "-U", "shop"]}
        service = {
            "image": {"name": write_postgres(self._images, major)},
            "env": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "$S:db", "POSTGRES_HOST_AUTH_METHOD": "password"},
            "volumes": [{"name": "data", "target": "/var/lib/postgresql" + ("/data" if major < 18 else "")}],
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432, "expose": "public", "listen": PORT}],
            "health": {"start_grace": "2m", "check": check},
            "update": {"min_healthy_time": "0s"},
            "backup": NOTHING | (CONTINUOUS if backup is None else backup),
        }
        return deployment("shop", db=service | fields)

    def sql(self, *statements: str, service: str = "shop/db") -> str:
        """Run each statement in its own transaction, and return the output."""
        words = [f"--command={statement}" for statement in statements]
        psql = ("psql", "-U", "shop", "-qAtX", "-v", "ON_ERROR_STOP=1")
        return self.node.zlayer("exec", service, "--", *psql, *words, timeout_s=900).stdout.strip()

    @property
    def position(self) -> int:
        """The end of the server's WAL."""
        return int(self.sql("select pg_current_wal_flush_lsn() - '0/0'"))

    @property
    def now(self) -> str:
        """The database's time, as `--at` reads it."""
        return self.sql("select clock_timestamp()")

    def restore(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `zlayer restore shop/db`."""
        return self.node.zlayer("restore", "shop/db", *words, "--yes", timeout_s=900, check=check)

    def remove_copy(self) -> None:
        """Remove what `--beside` has made."""
        self.node.zlayer("down", "shop-restored", "--yes", timeout_s=120)
        self.node.zlayer("volume", "rm", "shop-restored/data", "--yes")

    def start_writer(self) -> Writer:
        """Return a client that writes numbered rows to the table `written`."""
        self.sql("create table if not exists written (client text, n int)")
        return Writer("a", lambda: self.node.space.connect("127.0.0.1", PORT), "shop", PASSWORD)

    @property
    def slots(self) -> list[str]:
        """The names of the server's replication slots."""
        return self.sql("select slot_name from pg_replication_slots order by 1").split()

    def state(self, target: str = "offsite") -> dict[str, Any]:
        """Return the `TargetChanges` that the leader has recorded; nothing if there are none."""
        answer = self.node.api("GET", "/api/v1/deployments/shop/services/db/backups/continuous")
        assert answer.status == 200, answer
        return next((one for one in json.loads(answer.body)["targets"] if one["target"] == target), {})

    def wait_until_uploaded(self, target: str = "offsite", *, number: int = 0, timeout_s: float = 60) -> dict[str, Any]:
        """Wait until the target can restore all rows up to now, by the history with this number if one is given.
        Return that span."""
        now = float(self.sql("select extract(epoch from clock_timestamp())"))

        def find_span() -> dict[str, Any] | None:
            spans = self.state(target).get("spans", ())
            return next((span for span in spans if span["until"] >= now and number in (0, span["number"])), None)

        span: dict[str, Any] = self.node.wait(find_span, f"the upload to {target}", timeout_s)
        return span

    def wait_until_idle(self, timeout_s: float = 600) -> dict[str, Any]:
        """Do the work that PostgreSQL would do later, and wait until its WAL rests and is uploaded. Return the span."""
        for _ in range(2):  # the first run changes the tables of statistics
            self.node.zlayer("exec", "shop/db", "--", "vacuumdb", "-U", "shop", "--all", "--analyze", timeout_s=600)

        def find_resting_span() -> dict[str, Any] | None:  # PostgreSQL logs its transactions up to 15 s after a change
            if self._has_work_for_checkpoint():
                self.sql("checkpoint")
            first, position = self.wait_until_uploaded(timeout_s=120), self.position
            later = self.node.wait(
                lambda: (one := self.wait_until_uploaded(timeout_s=120))["until"] > first["until"] + 15 and one,
                "a later check",
                240,
            )
            return later if first["end"] == later["end"] == position and not self._has_work_for_checkpoint() else None

        span: dict[str, Any] = self.node.wait(find_resting_span, "an idle database", timeout_s)
        return span

    def _has_work_for_checkpoint(self) -> bool:
        """Return whether the WAL has more after the last checkpoint's record than a list of running transactions."""
        return self.sql("select pg_current_wal_insert_lsn() - checkpoint_lsn > 200 from pg_control_checkpoint()") == "t"

    # -- the target, read without zlayer's code for it ----------------------------------------------------------------

    def restic(self, repository: str, *argv: str, target: str = "offsite") -> bytes:
        """Run restic on a repository, and return its output."""
        if repository not in self._passwords:
            self._passwords[repository] = self.node.zlayer("backup", "key", "--restic", repository).stdout.strip()
        login = {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
        environment = {**os.environ, **login, "RESTIC_PASSWORD": self._passwords[repository]}
        words = ["restic", "--no-cache", "-r", f"{self._addresses[target]}/{repository}", *argv]
        done = subprocess.run(self.node.space.enter(words), env=environment, capture_output=True, timeout=600)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    def leave_lock(self) -> Path:
        """Leave the exclusive lock of another machine in the pieces of the folder `offsite`, and return its file."""
        self.restic(PIECES, "unlock", "--remove-all")
        repository = Path(self._addresses["offsite"], PIECES)
        script = 'hostname lost-machine; exec restic --no-cache -r "$0" check --read-data --limit-download 1'
        environment = {**os.environ, "RESTIC_PASSWORD": self._passwords[PIECES]}
        words = ["unshare", "--uts", "sh", "-ec", script, str(repository)]
        with subprocess.Popen(words, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as restic:
            try:
                locks = self.node.wait(lambda: [*(repository / "locks").glob("?" * 64)], "restic's lock", 30)
            finally:
                restic.kill()
        return Path(locks[0])

    def add_pieces(self, count: int) -> None:
        """Add pieces of an earlier history to the folder `offsite`: copies of a snapshot with other tags. restic would
        need a start for each, so they are encrypted here, by "Repository Format" in its design document."""
        keys = json.loads(self.restic(PIECES, "cat", "masterkey"))
        cipher_key, mac_key, r = map(base64.b64decode, (keys["encrypt"], keys["mac"]["k"], keys["mac"]["r"]))
        snapshot = json.loads(self.restic(PIECES, "cat", "snapshot", self.snapshots(PIECES)[0].id))
        for number in range(count):
            earlier = sample.piece(32 * number, 32 * number + 33, time.time() - count + number)
            text = json.dumps(snapshot | {"tags": piece_tags(msgspec.structs.replace(earlier, number=0))}).encode()
            nonce = os.urandom(16)
            encrypted = Cipher(algorithms.AES(cipher_key), modes.CTR(nonce)).encryptor().update(text)
            s = Cipher(algorithms.AES(mac_key), modes.ECB()).encryptor().update(nonce)  # noqa: S305 - Poly1305-AES
            stored = nonce + encrypted + Poly1305.generate_tag(r + s, encrypted)
            Path(self._addresses["offsite"], PIECES, "snapshots", hashlib.sha256(stored).hexdigest()).write_bytes(
                stored
            )
        assert len(self.snapshots(PIECES)) > count

    def snapshots(self, repository: str, target: str = "offsite") -> list[Snapshot]:
        listed = self.restic(repository, "snapshots", "--json", "--no-lock", target=target)
        return msgspec.json.decode(listed, type=list[Snapshot])

    def runs(self, target: str = "offsite") -> list[Run]:
        """Return what the target has now."""
        bases = read_bases(self.snapshots("shop", target), "db")
        return find_runs(read_pieces(self.snapshots(PIECES, target)), bases)

    def content(self, base: Base, target: str = "offsite") -> BaseContent:
        stored = self.restic("shop", "dump", "--no-lock", base.content, f"/{CONTENT_FILE}", target=target)
        return BASE_CONTENT.decode_file(stored, CONTENT_FILE)

    def verify(self, run: Run, target: str = "offsite", *, base: int = 0) -> int:
        """Let pg_verifybackup and pg_waldump check a base and all WAL after it, in the database's container. Return the
        number of commits since the base's start."""
        with tempfile.TemporaryDirectory(dir=self.node.base) as folder, tempfile.TemporaryFile() as archive:
            self._write_segments(run.pieces, Path(folder, "pg_wal"), target)
            files = self.restic("shop", "dump", "--no-lock", run.bases[base].snapshot, BASE_FILE, target=target)
            archive.write(gzip.compress(files, 1))  # the input of a command is slow
            archive.flush()
            subprocess.run(["tar", "-czC", folder, "pg_wal"], stdout=archive, check=True, timeout=600)
            archive.seek(0)
            last = run.pieces[-1]
            words = ["exec", "-i", "shop/db", "--", "sh", "-c", _VERIFY, "sh", str(last.timeline), format_lsn(last.end)]
            done = subprocess.run([*self.node.command(), *words], stdin=archive, capture_output=True, timeout=600)
        assert done.returncode == 0, done.stderr.decode()
        return int(done.stdout)

    def _write_segments(self, pieces: Sequence[Piece], folder: Path, target: str) -> None:
        folder.mkdir()
        for piece in pieces:
            content = self.restic(PIECES, "dump", "--no-lock", piece.snapshot, f"/{PIECE_FILE}", target=target)
            assert len(content) == piece.end - piece.start
            for number, (name, size) in enumerate(piece.segments()):
                start = number * piece.segment_bytes
                (folder / name).write_bytes(content[start : start + size].ljust(piece.segment_bytes, b"\0"))
