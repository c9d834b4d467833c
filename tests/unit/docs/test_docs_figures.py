"""Figures, limits and ports that pages quote are those of the benchmarks, the reports and the code."""

import json
import re
from ipaddress import IPv4Network
from pathlib import Path

import pytest

from zlayer.config import MIB, NetworkConfig, NodeLimits, SchedulerLimits
from zlayer.model.cluster import JOIN_PORT, LINK_PORT, MESH_PORT, PEER_PORT, STORE_PORT

ROOT = Path(__file__).parents[3]


def case(benchmark, name):
    results = json.loads((ROOT / "benchmarks" / "results" / f"{benchmark}.json").read_text())
    [found] = [entry for entry in results["cases"] if entry["case"] == name]
    return found


def median(benchmark, name):
    return case(benchmark, name)["zlayer"]["median"]


def medians(benchmark, name, *peers):
    return median(benchmark, name), *(case(benchmark, name)["peers"][peer]["median"] for peer in peers)


def per_second(name):
    """Return how often one core does the proxy's case in a second, to two digits."""
    rounded = float(f"{1e6 / median('proxy', name):.2g}")
    return f"{rounded:,.0f}"


def quoted_faults():
    [row] = re.findall(r"^\| worker upgraded \|.*", (ROOT / "tests" / "FAULTS.md").read_text(), re.MULTILINE)
    times, requests, failed = (cell.strip() for cell in row.split("|")[2:5])
    about = "over 400,000" if int(requests.replace(",", "")) > 400_000 else requests
    return f"{'none' if failed == '0' else failed} of {about} requests failed during {times} upgrades"


def quoted_failover():
    text = (ROOT / "benchmarks" / "README.md").read_text()
    [seconds] = re.findall(r"^\| the database's machine loses power \| (\d+) .*\| (\d+) ", text, re.MULTILINE)
    return "| {} s | Patroni: {} s |".format(*seconds)


def quoted_apps():
    text = (ROOT / "docs" / "frameworks.md").read_text()
    [(tried, working)] = re.findall(r"^Of (\d+) public apps .* \*\*(\d+) worked", text, re.MULTILINE)
    return f"[Of {tried} public apps](docs/frameworks.md#how-this-is-tested), {working} worked without an edit"


def pull_row(program, form):
    names = ("pull-8x64m", "pull-40-small", "repull-one-changed")
    return " | ".join(form.format(case("images", name)["beside"]["cpu s"][program]["median"]) for name in names)


def agents_row(nodes):
    found = case("scheduler-agents", f"n{nodes}")
    beside = [found["beside"][name]["zlayer"]["median"] for name in ("transactions/replica", "orders KB/node")]
    return f"| {nodes:,} | {found['wall']['zlayer']['median'] / 1000:.2g} s | {beside[0]:g} | {beside[1]:.2g} KB |"


MEMORY = f"{median('api', 'idle-20-services'):.0f} MB"
DEPLOY = medians("lifecycle-compose", "stack-deploy", "compose")
STACK_MEMORY = medians("lifecycle-compose", "stack-idle-memory", "compose")
BESIDE_IMAGES = medians("visitors", "chromium-images", "haproxy", "caddy", "nginx")
SMALL_REQUEST = medians("proxy", "tls13-128", "nginx-1.26")
WAVES = medians("scaling", "waves-seconds", "knative-model", "hpa-model")
OWN_COST, KNATIVE_COST = medians("scaling", "waves-replica-seconds", "knative-model")
HALF_LOAD, OVERLOAD = (medians("scaling-sites", f"sites-{load}-p95", "haproxy-backup") for load in ("half", "overload"))
SITES = (HALF_LOAD[0], OVERLOAD[0], HALF_LOAD[1], OVERLOAD[1])
SCHEDULER, NODES = SchedulerLimits(), NodeLimits()
ADDRESSES, SERVICES = (IPv4Network(text) for text in (NetworkConfig().overlay_prefix4, NetworkConfig().service_prefix4))
MAX_NODES = (ADDRESSES.num_addresses - SERVICES.num_addresses) // 256 - 1  # a /24 for each, except the first
QUOTES = [
    ("README.md", "| {:.1f} s | Docker Compose with Traefik: {:.1f} s |".format(*DEPLOY)),
    ("README.md", "| {:.0f} MB | Docker Compose with Traefik: {:.0f} MB |".format(*STACK_MEMORY)),
    ("README.md", quoted_faults()),
    ("README.md", "| {:.1f} s | models of Knative: {:.1f} s".format(*WAVES[:2])),
    ("README.md", f"with {100 * (KNATIVE_COST / OWN_COST - 1):.0f} % more replica-seconds"),
    ("README.md", f"and Kubernetes' HPA: {WAVES[2]:.0f} s |"),
    ("README.md", "| {:.0f} ms; {:.0f} ms | haproxy with far backups: {:.0f} ms; {:,.0f} ms |".format(*SITES)),
    ("README.md", "| {:.2f} s | haproxy: {:.1f} s; Caddy: {:.1f} s; nginx: {:.1f} s |".format(*BESIDE_IMAGES)),
    ("README.md", "| {:.0f} µs | nginx 1.26: {:.0f} µs |".format(*SMALL_REQUEST)),
    ("README.md", quoted_failover()),
    ("README.md", quoted_apps()),
    ("docs/operate.md", f"| {STACK_MEMORY[0]:.0f} MB, with the containers' monitors"),
    ("docs/operate.md", f"and {median('lifecycle-compose', 'stack-idle-cpu'):.1f} % of a core |"),
    ("README.md", f"{MAX_NODES} nodes; {SCHEDULER.addresses_of_node} containers on each node"),
    ("docs/comparison.md", f"it uses {MEMORY} |"),
    ("docs/operate.md", f"{MEMORY} of memory and {median('api', 'idle-20-services-cpu'):.1f} % of a core"),
    ("docs/operate.md", f"{per_second('h1-128-c64')} small requests or {per_second('tls13-handshake')} new TLS"),
    ("docs/operate.md", f"{median('proxy', 'idle-plain') / 1024:.1f} KiB each"),
    ("docs/operate.md", f"with TLS {median('proxy', 'idle-tls') / 1024:.1f} KiB"),
    ("docs/cluster.md", f"| nodes | {MAX_NODES};"),
    ("docs/cluster.md", f"| containers of a node | {SCHEDULER.addresses_of_node}:"),
    ("docs/cluster.md", f"| services | {SERVICES.num_addresses - 2:,} "),
    ("docs/cluster.md", f"{SCHEDULER.memory_overcommit:g} times its memory and {SCHEDULER.cpu_overcommit:g} times"),
    (
        "docs/cluster.md",
        f"{SCHEDULER.default_memory_bytes // MIB} MiB and {SCHEDULER.default_cpu_millicores / 1000} core",
    ),
    ("docs/cluster.md", f"| {NODES.lease_s:g} s | unknown |"),
    ("docs/cluster.md", f"| {NODES.lost_s:g} s | lost |"),
    ("docs/cluster.md", f"| {NODES.gone_s:g} s | gone |"),
    ("benchmarks/IMAGES.md", pull_row("zlayer", "**{:.2f}**")),
    ("benchmarks/IMAGES.md", pull_row("ctr", "{:.1f}")),
    ("benchmarks/IMAGES.md", pull_row("podman", "{:.1f}")),
    *(("benchmarks/SCALE.md", agents_row(nodes)) for nodes in (30, 100, 300, 1000, 3000, 10000)),
]


@pytest.mark.parametrize(("page", "quote"), QUOTES)
def test_a_page_quotes_the_present_value(page, quote):
    is_quoted = quote in " ".join((ROOT / page).read_text().split())
    assert is_quoted, f"write this into {page}: {quote}"


def test_the_firewall_rules_open_all_ports_of_a_cluster():
    tcp = [str(port) for port in sorted((JOIN_PORT, LINK_PORT, STORE_PORT, PEER_PORT))]
    cluster, operate = ((ROOT / "docs" / name).read_text() for name in ("cluster.md", "operate.md"))
    assert f"port {','.join(tcp)} proto tcp" in cluster
    assert f"tcp dport {{ {', '.join(tcp)} }} accept" in cluster
    assert f"ufw allow {MESH_PORT}/udp" in cluster
    assert f"udp dport {MESH_PORT} accept" in cluster
    assert {f"{MESH_PORT}/udp", *(f"{port}/tcp" for port in tcp)} <= set(re.findall(r"\d+/(?:tcp|udp)", operate))
