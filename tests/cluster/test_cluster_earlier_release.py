"""A node with an earlier release never serves an app without the password that its file requires."""

from pathlib import Path

import pytest
from rig.cluster import Machine, cluster_of
from rig.earlier_release import earlier_release
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

ROOT = Path(__file__).parents[2]
OPEN = deployment("lab", web=service("web:v1", replicas=2))
GUARDS: dict[str, object] = {
    "auth": {"basic": "staging"},
    "allow": "192.0.2.1",
    "cors": "https://other.test",
}


def upgrade(machine: Machine) -> None:
    machine.stop_server()
    machine.program = ROOT
    machine.start()


def test_login_rules_are_refused_until_the_last_node_knows_them(tmp_path: Path) -> None:
    old = earlier_release(tmp_path)
    with cluster_of(2) as cluster:
        server, worker = cluster.machines
        server.program = worker.program = old
        cluster.start()
        upgrade(server)
        server.zlayer("secret", "set", "staging", "--grant", "lab", piped="ann:one\n")
        for name, rule in GUARDS.items():
            refused = server.deploy(
                deployment("lab", web=service("web:v1", endpoints=endpoint(**{name: rule}))), check=False
            )
            assert (refused.returncode, f"{name} cannot be used yet" in refused.stderr) == (1, True), refused.stderr
        assert server.json("get", "deployments") == []
        server.deploy(OPEN)  # what the earlier release knows works on both
        assert [machine.ask("/version").status for machine in (server, worker)] == [200, 200]
        upgrade(worker)
        guarded = deployment("lab", web=service("web:v1", replicas=2, endpoints=endpoint(auth={"basic": "staging"})))
        server.wait(lambda: server.deploy(guarded, check=False).returncode == 0, "the edition that knows logins", 60)
        for machine in (server, worker):
            machine.wait(lambda machine=machine: machine.ask("/version").status == 401, "the login")  # type: ignore[misc]
            assert machine.ask("/version", login="ann:one").status == 200
