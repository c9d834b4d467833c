"""A visitor in a separate network namespace, behind an emulated link (benchmarks/load/link.c)."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
from rig.namespaces import Namespaces

from benchmarks.children import child, load_tool, output_of, wait_until
from benchmarks.visitors.sites import HOST, Site

RTT_MS = 80
QUEUE_MS = 80


class Loss(msgspec.Struct, frozen=True):
    """The packets that a link loses in each direction."""

    percent: float = 0.0
    burst: float = 1.0  # the mean number of lost packets in a row; 1: each packet is lost independently


class Visitor(msgspec.Struct, frozen=True):
    """The far end of a link. `address`: that of the site on this link."""

    space: Namespaces
    address: str

    def start_curl(self, path: str, limit_s: float, *options: str) -> "subprocess.Popen[str]":
        """Start a request; `finish_curl` returns its result."""
        argv = ["curl", "-sk", "--noproxy", "*", "-o", "/dev/null", "-m", str(limit_s), *options]
        argv += ["-w", "%{http_code} %{time_total}", "--connect-to", f"::{self.address}:", f"https://{HOST}{path}"]
        return subprocess.Popen(self.space.enter(argv), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)


def finish_curl(process: "subprocess.Popen[str]") -> float | None:
    """Return the request's seconds; None unless it got status 200 and the whole body. curl has its own time limit."""
    status, seconds = process.communicate()[0].split()
    return float(seconds) if process.returncode == 0 and status == "200" else None


@contextlib.contextmanager
def linked_visitor(
    site: Site, mbit: float, congestion: str = "cubic", number: int = 0, loss: Loss = Loss()
) -> Iterator[Visitor]:
    """Connect a visitor to the site. `number` distinguishes the links of one site. Raises MeasureError."""
    with (
        contextlib.closing(Namespaces()) as space,
        slow_link(site.space, space, site.folder, mbit, congestion=congestion, number=number, loss=loss) as address,
    ):
        yield Visitor(space, address)


@contextlib.contextmanager
def slow_link(
    server: Namespaces,
    client: Namespaces,
    folder: Path,
    mbit: float,
    *,
    congestion: str = "cubic",
    number: int = 0,
    loss: Loss = Loss(),
) -> Iterator[str]:
    """Connect two namespaces, and yield the server's address. `folder` gets the log. Raises MeasureError.

    The routes of both ends name the congestion control, so the machine's own choice does not matter. With an empty
    `congestion`, the server's connections start with cubic, as on a distribution, and the server may change that.
    """
    name, near, far = f"link{number}", f"203.0.113.{2 * number + 1}", f"203.0.113.{2 * number + 2}"
    log = folder / f"{name}.log"
    log.write_text("")
    words = (name, server.pid, client.pid, mbit, RTT_MS, QUEUE_MS, loss.percent, loss.burst)
    with child(["nice", "-n", "-15", load_tool("link"), *map(str, words)], log):
        wait_until(lambda: "ready" in log.read_text(), "the link", log)
        for end, own, other, algorithm in ((server, near, far, congestion), (client, far, near, "cubic")):
            option = f"congctl lock {algorithm}" if algorithm else "congctl cubic"
            script = (
                f"ip addr add {own}/32 dev {name} && ip link set {name} up txqueuelen 5000 && "
                f"ip route add {other} dev {name} {option} && "
                "sysctl -qw net.ipv4.tcp_no_metrics_save=1"  # a connection must learn nothing from the last round
            )
            output_of(end.enter(["sh", "-c", script]), timeout_s=10)
        yield near
