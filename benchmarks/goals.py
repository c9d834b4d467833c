"""The goals of all benchmark cases; no other place defines goals.

A goal is a ratio: the other contestant's cost divided by zlayer's, so more is better. A fixed limit is a contestant
with the limit's name.
"""

import msgspec


class Goal(msgspec.Struct, frozen=True):
    """The required ratio to one contestant. `must` is missed only if the upper quartile of the ratios is below it."""

    must: float  # 0: there is only a stretch goal
    stretch: float | None = None


_PROXIES = ("nginx", "haproxy", "caddy", "h2o")  # with their default settings

GOALS: dict[str, dict[str, dict[str, Goal]]] = {
    "proxy": {
        "h1-128-c64": {"haproxy": Goal(1.35, 1.7), "nginx": Goal(1.15, 1.5)},
        "h1-128-c64-syscalls": {"limit-4.2": Goal(1.0)},
        "h1-128-c512": {"haproxy": Goal(1.5, 2.0), "nginx": Goal(1.4, 2.0)},
        "h1-16k": {"haproxy": Goal(1.4, 1.7)},
        "h1-1m": {"nginx": Goal(0.95, 1.2)},
        "tunnel": {"nginx": Goal(1.8, 2.3)},
        "p99-half-load": {"nginx": Goal(1 / 1.2, 1.0)},  # at most 1.2 times nginx's
        "idle-plain": {"limit-400b": Goal(1.0, 2.0)},  # stretch: 200 B
        "tls13-128": {"haproxy": Goal(1.35, 1.6), "nginx": Goal(1.35, 1.6)},
        "tls13-handshake": {"haproxy": Goal(0.85), "nginx": Goal(0.85)},  # all three use the same libssl
        "h2-tls-128": {"nginx": Goal(1.2), "haproxy": Goal(1.0, 1.2)},
        "idle-tls": {"nginx": Goal(1.0)},
        "rules-none": {"nginx": Goal(1.0)},
        "rules-headers": {"nginx": Goal(1.0)},
        "auth-basic": {"nginx": Goal(1.0)},
        "auth-session": {"nginx": Goal(1.0)},
        "auth-forward": {"nginx": Goal(1.0)},
        "gzip-2k": {"nginx": Goal(1.0)},
        "gzip-20k": {"nginx": Goal(2.0)},
        "gzip-200k": {"nginx": Goal(2.0)},
        "hit-128": {"nginx-1.26": Goal(1.3, 1.8), "haproxy-3.0": Goal(1.5, 1.9), "varnish": Goal(3.0, 4.5)},
        "hit-16k": {"nginx-1.26": Goal(1.3, 1.6), "haproxy-3.0": Goal(1.2, 1.5), "varnish": Goal(2.2, 3.0)},
        "hit-1m": {"nginx-1.26": Goal(0.85, 1.0)},  # both send without a copy
        "hit-h2-tls-128": {"nginx-1.26": Goal(2.3, 3.0)},
        "hit-h2-tls-16k": {"nginx-1.26": Goal(1.5, 2.0)},
        "hit-h2-tls-1m": {"nginx-1.26": Goal(1.0, 1.5)},
        "cache-miss": {"no-cache": Goal(0.93, 0.97)},
        "site-128": {"nginx-1.26": Goal(1.0, 1.3)},
        "site-h2-tls-16k": {"nginx-1.26": Goal(1.6, 2.2)},
        "h1-post": {"nginx": Goal(1.0), "haproxy": Goal(1.0)},
    },
    "proxy-http3": {
        "h3-128": {"nginx-1.26": Goal(1.15), "haproxy-3.0": Goal(1.0), "caddy": Goal(5.0)},
        "h3-16k": {"nginx-1.26": Goal(0.8), "haproxy-3.0": Goal(1.8), "caddy": Goal(3.0)},
        "h3-1m": {"nginx-1.26": Goal(0.6, 1.0), "haproxy-3.0": Goal(2.4), "caddy": Goal(1.15)},
        "h3-handshake": {"nginx-1.26": Goal(1.1), "haproxy-3.0": Goal(1.5), "caddy": Goal(1.5)},
        "h3-idle": {"nginx-1.26": Goal(1.8), "caddy": Goal(1.2)},
    },
    "proxy-floods": {
        f"flood-{kind}": dict.fromkeys(("nginx", "haproxy"), Goal(0.0, 1.0)) for kind in ("rapid-reset", "handshakes")
    },
    # CPU time per request for numbers of busy connections: a curve without goals
    "proxy-connections": {f"c{count}": {} for count in (1, 4, 16, 64, 256, 1000, 2000, 4000)},
    "visitors": {
        **{
            f"urgent-{congestion}": {**dict.fromkeys(_PROXIES, Goal(1.3)), "nginx-tuned": Goal(0.0, 0.95)}
            for congestion in ("cubic", "bbr")
        },
        "chromium-images": dict.fromkeys(_PROXIES, Goal(5.0, 15.0)),
        "chromium-download": dict.fromkeys(_PROXIES, Goal(1.5, 2.2)),
        "page-beside-uploads": {"nginx": Goal(0.95)},
        "page-beside-downloads": {"nginx": Goal(0.95)},
        "slow-upload": {"limit-60s": Goal(1.0)},  # the link needs 42 s, and a failure counts as 70 s
        "fast-download": {"nginx": Goal(0.97, 1.0)},
    },
    "visitors-pages": {
        "page-loss-0": {"zlayer-cubic": Goal(0.95)},
        "page-loss-1": {"zlayer-cubic": Goal(1.5)},
        "page-loss-2": {"zlayer-cubic": Goal(3.0)},
        "page-loss-bursts": {"zlayer-cubic": Goal(0.0, 0.9)},
        "page-shared-link": {"zlayer-cubic": Goal(0.0, 0.9)},
        "page-h3-html": {"zlayer-h2": Goal(1.2), "caddy-h3": Goal(0.0, 1.0)},
        "page-h3-scripts": {"zlayer-h2": Goal(1.1)},
    },
    "visitors-rush": {
        "rush-2x": {"limit-capacity": Goal(0.9, 0.95)},
        "rush-2x-wait": {"limit-1.5s": Goal(1.0, 2.5)},  # stretch: 0.6 s
        "rush-2x-after": {"limit-all": Goal(1.0)},
        "rush-10x": {"limit-capacity": Goal(0.0, 0.95)},
        "rush-10x-wait": {"limit-1.5s": Goal(0.0, 2.5)},
        "rush-10x-after": {"limit-all": Goal(0.0, 1.0)},
        "rush-10x-cold": {"limit-capacity": Goal(0.0, 0.95)},
    },
    # Pulls and starts have no stretch goals: the ratio to their contestant `floor` shows what is left to gain
    "images": {
        "pull-8x64m": {"ctr": Goal(2.0), "podman": Goal(2.0)},
        "pull-40-small": {"ctr": Goal(2.0), "podman": Goal(2.0)},
        "repull-one-changed": {"ctr": Goal(2.0), "podman": Goal(2.0)},
    },
    "runtime": {
        "start-to-200": {"podman": Goal(1.0), "ctr": Goal(1.0)},
        "start-50": {"podman": Goal(2.0)},
    },
    "lifecycle": {
        "deploy-20x2": {"podman": Goal(1.0, 2.5)},
        "wake-frozen": {"limit-20ms": Goal(1.0, 2.0)},
        "wake-stopped": {"limit-1s": Goal(1.0, 2.0)},
        "beside-computing-build": {"no-build": Goal(1 / 1.1)},  # at most a tenth slower
        "beside-writing-build": {"no-build": Goal(1 / 1.1)},
    },
    "lifecycle-ship": {
        **{f"ship-{way}": {"limit-15s": Goal(1.0, 15 / 8)} for way in ("classic", "containerd", "ssh", "ssh-again")},
        **{f"status-{way}": {"limit-2s": Goal(1.0, 2 / 0.8)} for way in ("ssh", "ssh-again", "relay", "relay-again")},
    },
    "lifecycle-changes": {
        **{f"change-{name}-bytes": {"registry": Goal(50, 100)} for name in ("npm-package", "pip-again")},
        **{f"change-{name}-bytes": {"registry": Goal(20, 30)} for name in ("pip-package", "next-line")},
        "change-go-line-bytes": {"registry": Goal(1.2, 3)},
        **{f"change-{name}": {"registry": Goal(1.5, 3)} for name in ("npm-package", "pip-again")},
        **{f"change-{name}": {} for name in ("pip-package", "next-line", "go-line")},
        **{f"change-{name}-app": {"registry": Goal(0, 2)} for name in ("express", "django", "next")},
        **{f"change-{name}-app-bytes": {} for name in ("express", "django", "next")},
    },
    "lifecycle-docker": {
        f"stack-{case}": {"compose": Goal(1.0, 2.0), "swarm": Goal(1.0, 2.0)}
        for case in ("request-1", "request-16", "update", "recovery", "deploy", "idle-memory", "idle-cpu")
    },
    "lifecycle-compose": {
        f"stack-{case}": {"compose": Goal(2.0, 4.0)} for case in ("deploy", "idle-memory", "idle-cpu")
    },
    # at most this many times the CPU time of Docker's bridge; stretch: the same
    "connections": {
        case: {"docker": Goal(1 / most, 1.0)}
        for case, most in (
            ("pgbench-1", 1.3),
            ("pgbench-16", 1.15),
            ("redis-1", 1.5),
            ("redis-16", 1.5),
            ("new-connection", 1.4),
            ("bulk-1m", 1.1),
        )
    },
    # The peers are models. With `limit-all`, the ratio is the share of the requests that were answered
    "scaling": {
        "waves-seconds": {"limit-10s": Goal(1.0, 10 / 7)},
        "waves-above-capacity": {"knative-100-model": Goal(1.0)},
        "waves-replica-seconds": {"hpa-model": Goal(1.0)},
        "database-answered": {"limit-all": Goal(0.9)},
        "burst-answered": {"limit-all": Goal(0.9)},
        "daily-replica-seconds": {"hpa-model": Goal(1.0)},
    },
    # The 95th percentile of the latency; at half load, also the share of the requests that stay at their site
    "scaling-sites": {
        "sites-half-stay": {"limit-all": Goal(0.98)},
        "sites-half-p95": {"zlayer-0.5.0": Goal(2.0), "haproxy-backup": Goal(0.9)},
        "sites-overload-p95": {"zlayer-0.5.0": Goal(0.9), "haproxy-backup": Goal(1.0)},
    },
    "dns": {
        "a-1000": {"unbound": Goal(1.0), "knot": Goal(0.95), "udp-floor": Goal(0.9)},
        "srv-1000": {"unbound": Goal(1.0), "knot": Goal(0.95), "dnsmasq": Goal(6.0)},
        "busy-control": {"limit-1ms": Goal(1.0)},
    },
    "netlink": {
        "routes-10000": {"ip-batch": Goal(2.5, 4.0), "pyroute2": Goal(50.0)},
        "addresses-2000": {"ip-batch": Goal(1.0)},  # mostly the kernel's search in a link's list of addresses
        "neighbours-5000": {"ip-batch": Goal(2.5, 4.0), "pyroute2": Goal(50.0)},
        "attach-100": {"cni-ptp": Goal(8.0)},
        "wg-peers-1000": {"wg": Goal(0.85, 1.2)},
    },
    "scheduler": {
        "place-5000-nodes": {"c1m-3750": Goal(1.0, 2.0)},
        "turn-5000-nodes": {"c1m-3750": Goal(1.0)},
        "write-3-servers": {"bare-grpc": Goal(0.8, 0.95)},
        "deploy-100-services": {},
        "deploy-1000-services": {},
    },
    # CPU time per placement for numbers of nodes: a curve without goals
    "scheduler-nodes": {f"n{count}": {} for count in (100, 300, 1000, 3000, 10000)},
    "scheduler-agents": {f"n{count}": {} for count in (30, 100, 300, 1000, 3000, 10000)},
    "api": {
        "idle-20-services": {"limit-115mb": Goal(1.0)},
        "idle-20-services-cpu": {"limit-0.6%": Goal(1.0)},
        "list-auth-limits-metrics": {"limit-200us": Goal(1.0), "fastapi": Goal(1.0)},
    },
    "operations": {
        "help": {"limit-150ms": Goal(1.0)},
        "worker-killed": {"limit-200ms": Goal(1.0)},
        "supervisor-killed": {"limit-1s": Goal(1.0)},
        "control-killed": {"limit-3s": Goal(1.0)},
        "leader-killed": {"limit-3s": Goal(1.0)},
        "dns-node-lost": {"limit-30s": Goal(1.0)},
        "backup-1gb": {"limit-60s": Goal(1.0)},
        "restore-1gb": {"limit-10s": Goal(1.0)},
        "history-cpu": {"limit-1%": Goal(1.0)},
        "history-disk": {"limit-50mb": Goal(1.0)},
        "history-day": {"limit-300ms": Goal(1.0)},
        "history-growth": {"limit-10x": Goal(1.0)},
        "log-search": {"limit-2s": Goal(1.0)},
        "continuous-idle": {"limit-0.6%": Goal(1.0)},
        "continuous-1tps": {"limit-3.3%": Goal(1.0)},
        "continuous-100tps": {"limit-5%": Goal(1.0, 2.5)},
        "continuous-week": {"limit-500ms": Goal(1.0)},
        "continuous-requests": {"limit-2500": Goal(0.0, 1.0)},
        "continuous-changes": {"limit-30s": Goal(1.0)},
        "continuous-restore": {"limit-30s": Goal(1.0)},
    },
}

LIMITS: dict[str, float] = {
    "limit-400b": 400.0,
    "limit-4.2": 4.2,
    "limit-1ms": 1000.0,
    "limit-20ms": 20.0,
    "limit-150ms": 150.0,
    "limit-200ms": 200.0,
    "limit-300ms": 300.0,
    "limit-500ms": 500.0,
    "limit-1s": 1000.0,
    "limit-1.5s": 1500.0,
    "limit-2s": 2.0,
    "limit-3s": 3.0,
    "limit-10s": 10.0,
    "limit-15s": 15.0,
    "limit-30s": 30.0,
    "limit-60s": 60.0,
    "limit-50mb": 50.0,
    "limit-115mb": 115.0,
    "limit-10x": 10.0,
    "limit-2500": 2500.0,
    "limit-0.6%": 0.6,
    "limit-1%": 1.0,
    "limit-3.3%": 3.3,  # 2 s for each upload
    "limit-5%": 5.0,
    "limit-200us": 200.0,
    "limit-capacity": 1.0,  # the ratio is the share of the app's capacity that was served
    "limit-all": 1.0,  # the ratio is the share of visitors that were served
    "c1m-3750": 1e6 / 3750,  # placements per second of Nomad's benchmark with a million containers
}  # in the unit of the case with this limit

NOT_SERVED: dict[str, dict[str, str]] = {}  # cases that this build cannot run, with the reason


def verdict(goal: Goal, median: float, q3: float) -> str:
    """Return the verdict for a ratio, in one or two words."""
    if goal.stretch is not None and median >= goal.stretch:
        return "stretch"
    if goal.must == 0:
        return "below stretch"
    if median >= goal.must:
        return "must"
    return "within noise" if q3 >= goal.must else "MISSED"
