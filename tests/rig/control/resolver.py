"""Unbound as a machine's resolver, with its cache, in front of a test's name server."""

import contextlib
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from rig.control.name_server import READY_S, ZONE
from rig.namespaces import need

ADDRESS = "127.0.0.53"
SETTINGS = """server:
  interface: {address}
  do-ip6: no
  username: ""
  chroot: ""
  pidfile: ""
  directory: "{folder}"
  module-config: iterator
  cache-min-ttl: 1800  # as if the zone had such a time for missing names
  local-zone: "." refuse
  local-zone: "{zone}." transparent
stub-zone:
  name: "{zone}"
  stub-addr: {name_server}
"""


@contextlib.contextmanager
def caching_resolver(enter: Callable[[list[str]], list[str]], name_server: str) -> Iterator[None]:
    """Run the resolver for ZONE in a test's namespaces, and name it in their /etc/resolv.conf."""
    with tempfile.TemporaryDirectory(prefix="zt-unbound-") as name:
        settings, servers = Path(name, "unbound.conf"), Path(name, "resolv.conf")
        settings.write_text(SETTINGS.format(address=ADDRESS, folder=name, zone=ZONE, name_server=name_server))
        servers.write_text(f"nameserver {ADDRESS}\n")
        subprocess.run(enter(["mount", "--bind", str(servers), "/etc/resolv.conf"]), check=True, timeout=10)
        argv = enter([need("unbound", "unbound"), "-dd", "-c", str(settings)])
        with subprocess.Popen(argv, stdin=subprocess.DEVNULL) as child:
            try:
                wait = f"until dig +short +time=1 {ZONE} NS | grep -q '^ns'; do sleep 0.1; done"
                subprocess.run(enter(["sh", "-c", wait]), check=True, timeout=READY_S)
                yield
            finally:
                child.kill()
