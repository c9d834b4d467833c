"""Three sites, 80 ms apart: zlayer beside its release 0.5.0, and beside haproxy with the far replicas as `backup`."""

import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence

from rig.earlier_release import earlier_release

from benchmarks.children import child, output_of, tool
from benchmarks.plan import Contestant, MeasureError, Notes, Plan, Sample
from benchmarks.scaling.real import PORT
from benchmarks.scaling.site_cluster import CAPACITY_RPS, Site, Visits, running_sites, visit

SITES = 3
RELEASE = "b7a8672b"  # 0.5.0, whose balancer knows no distances
HAPROXY_PORT = 8090
LENGTH_S = 6.0
WARM_UP_S = 3.0
HAPROXY = """\
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  http-reuse always
listen web
  bind 127.0.0.1:{port}
  option allbackups
{servers}
"""


class _Proxy:
    """The proxies at one port of all sites."""

    def __init__(self, name: str, sites: Sequence[Site], port: int) -> None:
        self.name = name
        self.sites = sites
        self.port = port


class _Visited:
    """A contestant of one case."""

    def __init__(self, proxy: _Proxy, case: "_Case") -> None:
        self.name = proxy.name
        self._proxy = proxy
        self._case = case
        self._seeds = itertools.count(1)

    def measure(self) -> Sample:
        sites, case = self._proxy.sites[: self._case.visited], self._case
        visits = visit(sites, self._proxy.port, case.load * CAPACITY_RPS, LENGTH_S, next(self._seeds))
        beside = {"p50 ms": visits.p50_ms, "p95 ms": visits.p95_ms}
        beside |= {"percent at another site": 100 * visits.far_share, "percent failed": 100 * visits.failed_share}
        return Sample(case.figure(visits), beside)


class _Case:
    """`load`: of each of the first `visited` sites, as a share of its capacity."""

    limit_s = 600.0
    most_rounds = 3
    is_together = False

    def __init__(self, name: str, unit: str, figure: Callable[[Visits], float], visited: int, load: float) -> None:
        self.name = name
        self.unit = unit
        self.figure = figure
        self.visited = visited
        self.load = load
        self.proxies: Sequence[_Proxy] = ()

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        yield [_Visited(proxy, self) for proxy in self.proxies]


def _sent_per_near(visits: Visits) -> float:
    return 1 / max(0.001, 1 - visits.far_share - visits.failed_share)


@contextlib.contextmanager
def _haproxy_at(site: Site, sites: Sequence[Site]) -> Iterator[None]:
    servers = (f"  server {one.machine.name} {one.replica}:{PORT} {'' if one is site else 'backup'}" for one in sites)
    config, log = site.machine.base / "haproxy.cfg", site.machine.base / "haproxy.log"
    config.write_text(HAPROXY.format(port=HAPROXY_PORT, servers="\n".join(servers)))
    with child(site.machine.space.enter([tool("haproxy", "haproxy"), "-db", "-f", str(config)]), log):
        site.machine.wait(lambda: f":{HAPROXY_PORT}" in site.machine.inside("ss", "-ltn"), "haproxy to listen")
        yield


class _Bench:
    cases = (
        _Case("sites-half-stay", "sent_per_near", _sent_per_near, SITES, 0.5),
        _Case("sites-half-p95", "p95_ms", lambda visits: visits.p95_ms, SITES, 0.5),
        _Case("sites-overload-p95", "p95_ms", lambda visits: visits.p95_ms, 1, 1.5),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Start a cluster of each release; haproxy uses the replicas of the first."""
        notes.versions["haproxy"] = output_of([tool("haproxy", "haproxy"), "-v"], timeout_s=10).split()[2]
        with contextlib.ExitStack() as stack:
            try:
                own = stack.enter_context(running_sites(SITES))
                earlier = stack.enter_context(running_sites(SITES, earlier_release(plan.folder / "earlier", RELEASE)))
                for site in own:
                    stack.enter_context(_haproxy_at(site, own))
            except AssertionError as exc:  # the rig's deadlines
                raise MeasureError(str(exc)) from exc
            proxies = [_Proxy("zlayer", own, PORT), _Proxy("zlayer-0.5.0", earlier, PORT)]
            proxies.append(_Proxy("haproxy-backup", own, HAPROXY_PORT))
            for proxy in proxies:
                visit(proxy.sites, proxy.port, CAPACITY_RPS / 2, WARM_UP_S, seed=0)
            for case in self.cases:
                case.proxies = proxies[:1] if case.name == "sites-half-stay" else proxies
            yield


BENCH = _Bench()
