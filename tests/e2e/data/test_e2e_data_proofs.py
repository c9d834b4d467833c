"""The proof of a backup starts the service on it, cut off from everything else."""

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

FILES = [{"name": "files", "target": "/files"}]
FAST = {"min_healthy_time": "0s", "healthy_deadline": "20s"}


@pytest.fixture(scope="module")
def server(module_node: Instance) -> Instance:
    module_node.add_target("nas", str(module_node.base / "nas"))
    return module_node


def checked(script: str, **fields: object) -> dict[str, object]:
    """Return a service with the volume `files`, whose health check is a script of the shell."""
    health = {"interval": "500ms", "retries": 2, "check": {"type": "command", "command": ["sh", "-c", script]}}
    return service(**{"endpoints": [], "health": health, "volumes": FILES, "update": FAST, "backup": {}, **fields})


def wait_for_proof(node: Instance, name: str, after: float = 0.0) -> dict:
    def find() -> dict | None:
        proof = next(iter(node.json("backup", "ls", name)), {}).get("proof")
        return proof if proof and proof["at"] > after else None

    return node.wait(find, f"the proof of {name}", 120)


@pytest.mark.release
def test_the_first_backup_and_each_new_secret_are_proven_at_once(server: Instance) -> None:
    server.zlayer("secret", "set", "word", "--grant", "*", piped="leaf-1")
    server.deploy(deployment("own", app=checked('test "${WORD%-*}" = leaf', env={"WORD": "$S:word"})))
    first = wait_for_proof(server, "own/app")
    assert (first["found"], first["is_healthy"]) == ("all files of files; health check passed", True)
    server.wait(lambda: "1 of 1 good, 1 proven\n" in server.zlayer("status").stdout, "the status")
    server.zlayer("secret", "set", "word", piped="leaf-2")
    assert wait_for_proof(server, "own/app", first["at"])["is_healthy"]
    assert len(server.json("backup", "ls", "own/app")) == 1
    # The backup lacks the new volume, so another one is made
    server.deploy(deployment("own", app=checked("true", volumes=[*FILES, {"name": "more", "target": "/more"}])))
    server.wait(lambda: len(server.json("backup", "ls", "own/app")) == 2, "the next backup", 120)
    assert wait_for_proof(server, "own/app")["found"].startswith("all files of files, more;")
    server.zlayer("down", "own")


def test_an_added_volume_is_backed_up_after_its_rollout_also_without_proofs(server: Instance) -> None:
    def list_volumes() -> list[list[str]]:
        return [[part["name"] for part in one["parts"]] for one in server.json("backup", "ls", "grown/app")]

    backup, more = {"proof": {"every": "never"}}, {"name": "more", "target": "/more"}
    other = checked("true", volumes=[more], backup={"schedule": "never"})
    server.deploy(deployment("grown", other=other))
    server.deploy(deployment("grown", other=other, app=checked("true", backup=backup)))
    server.wait(list_volumes, "the first backup", 120)
    server.deploy(deployment("grown", other=other, app=checked("true", backup=backup, volumes=[*FILES, more])))
    server.wait(lambda: len(list_volumes()) > 1, "the next backup", 60)
    assert list_volumes() == [["files", "more"], ["files"]]
    server.zlayer("down", "grown")


def test_a_backup_on_which_the_service_is_not_healthy_fails(server: Instance) -> None:
    server.deploy(deployment("sick", app=checked("! test -e /files/broken", backup={"schedule": "never"})))
    broken = server.data / "volumes/sick/files/broken"
    broken.touch()
    server.zlayer("backup", "create", "sick/app")
    broken.unlink()
    failed = server.zlayer("backup", "verify", "sick/app", check=False, timeout_s=120)
    assert (failed.returncode, "not healthy with the restored data" in failed.stderr) == (1, True), failed.stderr
    assert "proof" not in server.zlayer("volume", "ls").stdout
    server.zlayer("down", "sick")


def test_a_copy_reaches_no_other_service_and_that_is_no_alarm(server: Instance) -> None:
    other = service("web:v1", endpoints=[{"name": "http", "protocol": "http", "port": 8080, "expose": "cluster"}])
    server.deploy(deployment("bank", db=other))
    server.deploy(deployment("needy", app=checked("wget -qO- http://db.bank.zlayer.internal:8080/", image="web:v1")))
    proof = wait_for_proof(server, "needy/app")
    assert (proof["problem"], proof["is_healthy"]) == ("", False)
    assert proof["found"].endswith("health not tested: the service needs its network")
    assert "only restored" in server.zlayer("backup", "ls", "needy/app").stdout
    server.wait(lambda: "1 of 1 good, 0 proven\n" in server.zlayer("status").stdout, "the status")
    for name in ("needy", "bank"):
        server.zlayer("down", name)


def test_what_a_service_demands_of_its_node_does_not_keep_its_copy_from_running(server: Instance) -> None:
    demands = {"placement": {"near": ["cache"]}, "resources": {"reserve": {"cpu": 1.2}}, "network": {"share": "cache"}}
    cache = service(endpoints=[], health={})
    app = checked("true", command={"entrypoint": ["sleep", "1000"], "args": []}, stop={"grace": "0s"}, **demands)
    server.deploy(deployment("near", app=app, cache=cache))
    assert wait_for_proof(server, "near/app")["is_healthy"]
    server.zlayer("down", "near")
