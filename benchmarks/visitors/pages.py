"""A page of 820 KB in Chromium, on a new connection over 20 Mbit/s and 80 ms, with and without lost packets.

`zlayer` starts with cubic and switches to BBR itself. For all other contestants, the route of their link names it.
"""

import base64
import contextlib
import hashlib
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from benchmarks.children import child, load_tools, output_of, tool, wait_until
from benchmarks.plan import Case, Contestant, MeasureError, Notes, Plan, Sample
from benchmarks.proxy.peers import version_of, versions
from benchmarks.visitors import VERSION_OPTIONS
from benchmarks.visitors.browser import OPTIONS
from benchmarks.visitors.link_case import Measured
from benchmarks.visitors.links import Loss, Visitor, linked_visitor
from benchmarks.visitors.sites import HOST, PACKAGES, App, Site, running_sites

MBIT = 20
LOAD_S = 60.0
START_MS = 2500  # the browser starts for so long before it opens the page
PARTS = 17
PEERS = ("nginx", "haproxy", "caddy")
FIGURES = ("html", "scripts", "page")
LOADED = re.compile(r'"loaded (\S+) (\d+) ([\d.]+) ([\d.]+) ([\d.]+)"')
RIVAL = "198.51.100.1"  # a second address of the visitor, whose download uses cubic


class Way(msgspec.Struct, frozen=True):
    """How a contestant's visitor reaches a proxy."""

    name: str
    proxy: str
    congestion: str = ""  # of TCP; empty: the proxy's choice
    protocol: str = "h2"


ALL_WAYS = (
    Way("zlayer", "zlayer"),
    Way("zlayer-cubic", "zlayer", "cubic"),
    Way("zlayer-h3", "zlayer", protocol="h3"),
    *(Way(peer, peer, "cubic") for peer in PEERS),
    *(Way(f"{peer}-bbr", peer, "bbr") for peer in PEERS),
    Way("caddy-h3", "caddy", protocol="h3"),
)
H3_WAYS = (Way("zlayer", "zlayer", protocol="h3"), Way("zlayer-h2", "zlayer"), Way("caddy-h3", "caddy", protocol="h3"))


class PageCase(msgspec.Struct, frozen=True):
    """Wall seconds until the HTML, the scripts or the whole page have arrived."""

    name: str
    loss: Loss = Loss()
    figure: str = "page"
    ways: tuple[Way, ...] = ALL_WAYS
    is_shared: bool = False  # a download with cubic fills the link
    most_rounds: int = 25
    is_together: bool = False
    unit: str = "wall_s"
    limit_s: float = 900.0

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Start the sites, and a link for each way."""
        peers = [peer for peer in PEERS if any(way.proxy == peer for way in self.ways)]
        with running_sites(plan, App("--threads=20", has_http3=True), peers) as sites, contextlib.ExitStack() as links:
            found = []
            for site in sites:
                for number, way in enumerate(way for way in self.ways if way.proxy == site.name):
                    visitor = links.enter_context(linked_visitor(site, MBIT, way.congestion, number, self.loss))
                    load = partial(self._load, site, visitor, way, number, _key_digest(site))
                    found.append(Measured(way.name, load))
            yield found

    def _load(self, site: Site, visitor: Visitor, way: Way, number: int, trusted: str) -> Sample:
        with contextlib.ExitStack() as stack:
            profile = stack.enter_context(tempfile.TemporaryDirectory(dir=site.folder, ignore_cleanup_errors=True))
            if self.is_shared:
                stack.enter_context(_rival_download(site, visitor, f"link{number}"))
            log = Path(profile, "console")
            argv = [tool("chromium", "chromium"), *OPTIONS.split(), f"--user-data-dir={profile}"]
            argv.append(f"--host-resolver-rules=MAP {HOST} {visitor.address}, MAP * ~NOTFOUND")
            if way.protocol == "h3":
                argv.remove("--disable-quic")
                argv += [f"--origin-to-force-quic-on={HOST}:443", f"--ignore-certificate-errors-spki-list={trusted}"]
            argv.append(f"data:text/html,<script>setTimeout(()=>location='https://{HOST}/shop',{START_MS})</script>")
            env = {"PATH": "/usr/bin:/bin", "HOME": profile, "TMPDIR": profile}
            browser = stack.enter_context(child(visitor.space.enter(argv), log, env=env))
            stack.callback(os.killpg, browser.pid, signal.SIGKILL)  # a regular exit costs as much as the start
            wait_until(lambda: bool(LOADED.search(log.read_text())), f"the page of {way.name}", log, LOAD_S)
            protocol, parts, *ends_ms = LOADED.findall(log.read_text())[0]
        if (protocol, int(parts)) != (way.protocol, PARTS):
            raise MeasureError(f"{way.name} delivered {parts} of {PARTS} parts, over {protocol}")
        ends_s = {figure: float(end_ms) / 1000 for figure, end_ms in zip(FIGURES, ends_ms, strict=True)}
        return Sample(ends_s[self.figure], {f"{figure} s": end_s for figure, end_s in ends_s.items()})


def _key_digest(site: Site) -> str:
    """Return the digest of the site's public key: for QUIC, Chromium trusts a test certificate only by that."""
    argv = site.space.enter([tool("openssl", "openssl"), "s_client", "-connect", "127.0.0.1:443", "-servername", HOST])
    shown = subprocess.run(argv, stdin=subprocess.DEVNULL, capture_output=True, check=False, timeout=10).stdout
    key = x509.load_pem_x509_certificate(shown).public_key()
    digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    return base64.b64encode(digest).decode()


@contextlib.contextmanager
def _rival_download(site: Site, visitor: Visitor, link: str) -> Iterator[None]:
    output_of(visitor.space.enter(["ip", "address", "replace", f"{RIVAL}/32", "dev", link]), timeout_s=10)
    output_of(
        site.space.enter(["ip", "route", "replace", RIVAL, "dev", link, "congctl", "lock", "cubic"]), timeout_s=10
    )
    download = visitor.start_curl("/200000000", LOAD_S, "--interface", RIVAL)
    try:
        yield
        if download.poll() is not None:
            raise MeasureError(f"the download beside the page of {site.name} has ended early")
    finally:
        download.kill()
        download.communicate()


class PagesBench:
    """Each case starts its own node and peers."""

    cases: tuple[Case, ...] = (
        *(PageCase(f"page-loss-{percent}", Loss(percent)) for percent in (0, 1, 2)),
        PageCase("page-loss-bursts", Loss(2, burst=4)),
        PageCase("page-shared-link", ways=ALL_WAYS[:3], is_shared=True),
        PageCase("page-h3-html", figure="html", ways=H3_WAYS),
        PageCase("page-h3-scripts", Loss(2), figure="scripts", ways=H3_WAYS),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Build the link, and find the programs. Raises MeasureError."""
        load_tools()
        peers = {} if plan.is_alone else {peer: PACKAGES[peer] for peer in PEERS}
        for name, package in {"gunicorn": "gunicorn", "chromium": "chromium", **peers}.items():
            notes.versions[name] = version_of(name, package, VERSION_OPTIONS.get(name, "-v"))
        notes.versions |= versions(())
        yield


BENCH = PagesBench()
