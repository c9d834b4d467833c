"""The rows of the table of bad states that need several nodes (tests/e2e/observability/test_e2e_problems.py)."""

import os
import signal
import time
from pathlib import Path

import pytest
from cluster.test_cluster_standby import database, standby_state
from rig.cluster import cluster_of
from rig.data.postgres import write_postgres_image
from rig.observability.problem_watch import QUICK, list_of, prepare, watching
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


def test_a_workers_check_a_lost_worker_and_its_standby(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        prepare(server)
        cluster.start()
        server.zlayer("node", "cordon", worker.name)
        server.deploy(deployment("shop", db=database(write_postgres_image(tmp_path))))
        server.zlayer("node", "undrain", worker.name)
        server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 60)
        with watching(server) as watch:
            (worker.config / "config.yaml").write_text("log_level: [")
            os.kill(worker.server_pid(), signal.SIGHUP)
            watch.expect({"check/node-2/settings": "warning"})
            (worker.config / "config.yaml").unlink()
            os.kill(worker.server_pid(), signal.SIGHUP)
            watch.expect_solved("check/node-2/settings")

            worker.kill_server()
            worker.simulate_reboot()
            watch.expect({"node/node-2": "error", "backup/standby of shop/db": "warning"})
            worker.start()
            watch.expect_solved("node/node-2", "backup/standby of shop/db", timeout_s=60)


def test_every_server_has_the_same_list_and_history() -> None:
    health = {"interval": "200ms", "retries": 2, "check": {"type": "http", "url": "http://echo:8080/health"}}
    with cluster_of(3) as cluster:
        for machine in cluster.machines:
            machine.preparation = QUICK
        cluster.start_servers(3)
        first = cluster.server
        first.deploy(deployment("shop", echo=service(health=health)))
        (replica,) = first.replicas("shop/echo")
        host = next(machine for machine in cluster.machines if machine.name == replica["node"])

        def is_everywhere(part: str) -> bool:
            starts = {list_of(machine, part).get("service/shop/echo", {}).get("since") for machine in cluster.machines}
            return len(starts) == 1 and None not in starts

        host.ask("/health?status=503", method="POST", address=replica["address4"])
        first.wait(lambda: is_everywhere("problems"), "the problem on all servers")
        since = list_of(first)["service/shop/echo"]["since"]
        first.wait(lambda: time.time() > since + 3, "a problem that counts")
        host.ask("/health?status=200", method="POST", address=replica["address4"])
        first.wait(lambda: is_everywhere("solved"), "the solved problem on all servers")
