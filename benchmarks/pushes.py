"""Measures deploys from a repository: the time from a push to the new page, and the cost of idle repositories.

One node follows repositories of Gitea in its own namespaces. Each round changes a page once by a push, and once by
`zlayer ship` with the same builder. The figure for idle repositories is the CPU time of `zlayer serve` and its
children, beyond that of the same deployments without repositories.
"""

import argparse
import contextlib
import json
import os
import random
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from rig.cli.busybox_project import DOCKERFILE
from rig.cli.git_hosts import Gitea, Project, find_deploy_key, gitea, wait_for_run
from rig.instance import Instance

from zlayer.control.repos.polls_core import EVERY_S

IDLE_REPOS = 20
IDLE_S = 40.0


def add_repo(node: Instance, host: Gitea, project: Project, name: str) -> None:
    """Follow the repository, after adding its deploy key if it needs one."""
    words = ("repo", "add", project.url, "--yes")
    first = node.zlayer(*words, check=False, timeout_s=600)
    if first.returncode != 0:
        host.allow(name, find_deploy_key(first.stderr))
        node.zlayer(*words, timeout_s=600)


def write_file(name: str, source: str) -> str:
    """Return the deployment file of a site."""
    endpoint = f"{{name: web, protocol: http, port: 8080, expose: public, host: {name}.test}}"
    return f"version: v1\ndeployment: {name}\nservices:\n  web: {{{source}, endpoints: [{endpoint}]}}\n"


def time_change(node: Instance, text: str, change: Callable[[], object]) -> float:
    """Return the seconds from the start of `change` until the page has this text."""
    begun_at = time.monotonic()
    change()
    node.wait(lambda: node.get("/", host="shop.test")[1] == text.encode(), "the new page", 120)
    return time.monotonic() - begun_at


def measure_pushes(node: Instance, host: Gitea, rounds: int) -> None:
    """Print the seconds of both ways, for an image that the node builds."""
    shop, chance = host.create("shop", by_ssh=True), random.Random(0)
    shutil.copy("/usr/bin/busybox", shop.folder / "busybox")
    shop.push({"Dockerfile": DOCKERFILE, "www/index.html": "0", "zlayer.yaml": write_file("shop", "image: {build: .}")})
    add_repo(node, host, shop, "shop")
    pushes_s, ships_s = [], []
    for number in range(rounds):
        time.sleep(chance.uniform(0, EVERY_S))  # a push comes at any phase of the polls
        text = f"push {number}"
        pushes_s.append(time_change(node, text, partial(shop.push, {"www/index.html": text})))
        with contextlib.redirect_stdout(sys.stderr):
            wait_for_run(node, "shop", shop.run("rev-parse", "HEAD"))
        (shop.folder / "www/index.html").write_text(text := f"ship {number}")
        with node.spawn("ship", str(shop.folder), "--builder", node.name):
            ships_s.append(time_change(node, text, lambda: None))
    for name, seconds in (("push", pushes_s), ("ship", ships_s)):
        print(f"{name} to live: {statistics.median(seconds):.1f} s ({min(seconds):.1f} to {max(seconds):.1f})")
    node.zlayer("repo", "rm", "shop", "--yes")
    node.zlayer("down", "shop", "--yes")


def measure_cpu_percent(node: Instance) -> float:
    """Return the share of a core that the server and its ended children use."""

    def read_s() -> float:
        fields = Path(f"/proc/{node.server_pid()}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")

    before_s = read_s()
    time.sleep(IDLE_S)
    return 100 * (read_s() - before_s) / IDLE_S


def measure_idle(node: Instance, host: Gitea, *, by_ssh: bool) -> None:
    """Print the cost of IDLE_REPOS repositories without pushes."""
    scheme = "ssh" if by_ssh else "https"
    names = [f"{scheme}-{number}" for number in range(IDLE_REPOS)]
    for name in names:
        project = host.create(name, by_ssh=by_ssh, is_private=by_ssh)
        project.push({"www/index.html": name, "zlayer.yaml": write_file(name, "static: www")})
        add_repo(node, host, project, name)
    time.sleep(EVERY_S)
    before, with_repos = node.zlayer("repo", "ls", "-o", "json").stdout, measure_cpu_percent(node)
    assert node.zlayer("repo", "ls", "-o", "json").stdout == before, "an idle repository has changed"
    assert {repo["state"] for repo in json.loads(before)} == {"up-to-date"}, before
    for name in names:
        node.api("DELETE", f"/api/v1/repos/{name}")
    without = measure_cpu_percent(node)
    print(f"{IDLE_REPOS} idle repositories by {scheme}: {with_repos - without:.1f} % of a core, beside {without:.1f} %")
    for name in names:
        node.api("DELETE", f"/api/v1/deployments/{name}")


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.pushes", description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--case", action="append", choices=("push", "idle-ssh", "idle-https"))
    asked = parser.parse_args()
    with Instance() as node, gitea(node.space) as host:
        trusted = node.base / "authorities.pem"
        trusted.write_text(Path("/etc/ssl/certs/ca-certificates.crt").read_text() + host.certificate.read_text())
        node.preparation = f"import os; os.environ['SSL_CERT_FILE'] = {str(trusted)!r}; os.environ['no_proxy'] = '*'"
        node.start(warm=False)
        node.zlayer("node", "label", node.name, "builder=yes")
        for case in asked.case or ("push", "idle-ssh", "idle-https"):
            if case == "push":
                measure_pushes(node, host, asked.rounds)
            else:
                measure_idle(node, host, by_ssh=case == "idle-ssh")


if __name__ == "__main__":
    main()
