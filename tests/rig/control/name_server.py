"""Real name servers (bind9, Knot, PowerDNS) for the zone example.com. Use them in a namespace without other servers."""

import base64
import secrets
import shutil
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from rig.namespaces import need

ZONE = "example.com"
READY_S = 30.0


class NameServer:
    """Use as a context manager. It accepts records that are signed with `key`, and listens on port 53 of
    `address`."""

    def __init__(
        self,
        enter: Callable[[list[str]], list[str]] = lambda argv: argv,
        address: str = "127.0.0.1",
        records: Sequence[str] = (),
    ) -> None:
        """`records`: further lines of the zone file."""
        self.address = address
        self._records = records
        self._enter = enter  # runs a command in other namespaces
        self.folder = Path(tempfile.mkdtemp(prefix="zt-named-"))
        self.key = secrets.token_bytes(32)

    def __enter__(self) -> "NameServer":
        (self.folder / "zone").write_text(
            f"$TTL 60\n@ SOA ns.{ZONE}. root.{ZONE}. 1 60 60 600 60\n@ NS ns.{ZONE}.\nns A {self.address}\n"
            "www A 127.0.0.1\n" + "".join(f"{record}\n" for record in self._records)
        )
        argv = self._configure()
        self.log = self.folder / "log"
        with self.log.open("wb") as output:
            self._child = subprocess.Popen(
                self._enter(argv), stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        deadline = time.monotonic() + READY_S
        while not self._is_ready(self.log.read_text()):
            if self._child.poll() is not None or time.monotonic() > deadline:
                text = self.log.read_text()
                self.__exit__()
                raise AssertionError(text)
            time.sleep(0.05)
        return self

    def _configure(self) -> list[str]:
        """Write the server's configuration, and return its command."""
        (self.folder / "named.conf").write_text(
            f"""key "zlayer" {{ algorithm hmac-sha256; secret "{base64.b64encode(self.key).decode()}"; }};
options {{ directory "{self.folder}"; listen-on port 53 {{ {self.address}; }}; listen-on-v6 {{ none; }};
  recursion no; pid-file none; session-keyfile none; dnssec-validation no; }};
controls {{ }};
zone "{ZONE}" {{ type primary; file "zone"; update-policy {{ grant zlayer zonesub TXT A AAAA CNAME; }}; }};
"""
        )
        return [need("named", "bind9"), "-g", "-n", "1", "-c", str(self.folder / "named.conf")]

    def _is_ready(self, log: str) -> bool:
        return log.rstrip().endswith("running")

    def key_text(self) -> str:
        """Return the key as `zlayer dns add` reads it."""
        return f"zlayer:{base64.b64encode(self.key).decode()}"

    def addresses(self, host: str) -> set[str]:
        """Return the A records of a host."""
        argv = ["dig", "+short", "+time=1", f"@{self.address}", host, "A"]
        return set(subprocess.run(self._enter(argv), capture_output=True, text=True, timeout=20).stdout.split())

    def point(self, host: str, *addresses: str) -> None:
        """Replace the A and AAAA records of a host."""
        added = [f"update add {host} 5 {'AAAA' if ':' in address else 'A'} {address}" for address in addresses]
        lines = [f"server {self.address}", f"zone {ZONE}", f"update delete {host}", *added, "send", ""]
        argv = self._enter([need("nsupdate", "bind9-dnsutils"), "-y", f"hmac-sha256:{self.key_text()}"])
        subprocess.run(argv, input="\n".join(lines), text=True, check=True, timeout=20)

    def __exit__(self, *error: object) -> None:
        if error and error[0] is not None:
            print(f"--- named\n{self.log.read_text()[-4000:]}")
        self._child.kill()
        self._child.wait()
        shutil.rmtree(self.folder)


class Knot(NameServer):
    """The same zone and key, served by Knot DNS."""

    def _configure(self) -> list[str]:
        (self.folder / "knot.conf").write_text(
            f"server:\n  listen: {self.address}@53\n  rundir: {self.folder}\n"
            f"log:\n  - target: stderr\n    any: info\ndatabase:\n  storage: {self.folder}\n"
            f"key:\n  - id: zlayer\n    algorithm: hmac-sha256\n    secret: {base64.b64encode(self.key).decode()}\n"
            "acl:\n  - id: zlayer\n    key: zlayer\n    action: update\n"
            f"zone:\n  - domain: {ZONE}\n    file: {self.folder}/zone\n    acl: zlayer\n"
        )
        return [need("knotd", "knot"), "-c", str(self.folder / "knot.conf")]

    def _is_ready(self, log: str) -> bool:
        return "server started" in log and "loaded, serial" in log


class PowerDns:
    """Use as a context manager. An HTTP API changes its records, as at a DNS provider. It listens on port 53 of
    `address`, and is the resolver of the namespace."""

    address = "127.0.0.1"
    api = "http://127.0.0.1:8081"

    def __init__(self, enter: Callable[[list[str]], list[str]] | None = None, records: Sequence[str] = ()) -> None:
        """`enter` runs a command in other namespaces; None: the resolver stays. `records`: NAME TYPE VALUE."""
        self._enter = enter or (lambda argv: argv)
        self._is_resolver = enter is not None
        self._records = [record.split() for record in records]
        self._program = need("pdns_server", "pdns-server pdns-backend-sqlite3")
        self.folder = Path(tempfile.mkdtemp(prefix="zt-pdns-"))
        self.key = secrets.token_hex(16)

    def __enter__(self) -> "PowerDns":
        database = sqlite3.connect(self.folder / "zones")
        database.executescript(Path("/usr/share/pdns-backend-sqlite3/schema/schema.sqlite3.sql").read_text())
        database.execute("INSERT INTO domains (id, name, type) VALUES (1, ?, 'NATIVE')", (ZONE,))
        for name, kind, content in (
            (ZONE, "SOA", f"ns.{ZONE} root.{ZONE} 1 60 60 600 60"),
            (ZONE, "NS", f"ns.{ZONE}"),
            (f"ns.{ZONE}", "A", self.address),
            (f"www.{ZONE}", "A", self.address),
            *((f"{name}.{ZONE}", kind, value.rstrip(".")) for name, kind, value in self._records),
        ):
            database.execute(
                "INSERT INTO records (domain_id, name, type, content, ttl, auth) VALUES (1, ?, ?, ?, 60, 1)",
                (name, kind, content),
            )
        database.commit()
        database.close()
        (self.folder / "resolv.conf").write_text(f"nameserver {self.address}\n")
        mount = ["mount", "--bind", str(self.folder / "resolv.conf"), "/etc/resolv.conf"]
        if self._is_resolver:
            subprocess.run(self._enter(mount), check=True, timeout=10)
        settings = {
            "launch": "gsqlite3",
            "gsqlite3-database": self.folder / "zones",
            "local-address": self.address,
            "socket-dir": self.folder,
            "security-poll-suffix": "",  # else it asks the internet whether this version is safe
            "api": "yes",
            "api-key": self.key,
            "webserver-port": 8081,
            "cache-ttl": 0,
            "query-cache-ttl": 0,
            "negquery-cache-ttl": 0,
        }
        self.log = self.folder / "log"
        with self.log.open("wb") as output:
            argv = [self._program, "--no-config", *(f"--{name}={value}" for name, value in settings.items())]
            self._child = subprocess.Popen(
                self._enter(argv), stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True
            )
        deadline = time.monotonic() + READY_S
        while "Done launching threads" not in self.log.read_text():
            if self._child.poll() is not None or time.monotonic() > deadline:
                text = self.log.read_text()
                self.__exit__()
                raise AssertionError(text)
            time.sleep(0.05)
        return self

    def __exit__(self, *error: object) -> None:
        if error and error[0] is not None:
            print(f"--- pdns_server\n{self.log.read_text()[-4000:]}")
        self._child.kill()
        self._child.wait()
        if self._is_resolver:
            subprocess.run(self._enter(["umount", "/etc/resolv.conf"]), check=True, timeout=10)
        shutil.rmtree(self.folder)
