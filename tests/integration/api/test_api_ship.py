"""`zlayer ship` against the API: tokens, processors, and the mistakes that users make.

tests/e2e/cli/test_e2e_ship_docker.py has a real Docker Engine. The stand-in here is for two kinds that it cannot be:
Docker before version 25, whose `docker save` writes no OCI layout, and a builder with the driver docker-container,
which needs an image from Docker Hub. It answers as buildx 0.13 does, and writes archives that skopeo made.
"""

import asyncio
import os
import signal
import subprocess
from pathlib import Path

import pytest
from rig.api.remote import reached
from rig.cli.builder_node import usual_weight, write_project
from rig.cli.docker_engine import STORES, DockerEngine
from rig.control.control_plane import NODE, ControlPlane, Ended, serving
from rig.namespaces import need
from rig.node.image_rig import build, file, image, layer

from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord

pytestmark = pytest.mark.root

# Buildx before 0.30 has created the file when it refuses
REFUSE = ": >image.tar; echo 'ERROR: OCI exporter is not supported for the docker driver.' >&2; exit 1"
DOCKER = """\
#!/bin/sh
echo "$@" >>{folder}/calls
case "$1" in
  version) echo "Client: Docker Engine - Community" ;;
  buildx) if [ "$2" = inspect ]; then echo "Driver: {driver}"; else {buildx}; fi ;;
  build) echo sha256:1 >id ;;
  save) cp {folder}/saved.tar image.tar ;;
esac
"""
DOCKERFILE = "FROM node:22\nCOPY . /app\n"


def make_project(folder: Path, dockerfile: str = DOCKERFILE) -> Path:
    project = folder / "My_Shop"
    project.mkdir()
    (project / "Dockerfile").write_text(dockerfile)
    return project


def stand_in(folder: Path, buildx: str = REFUSE) -> dict[str, str]:
    """Write a program called docker; return the variables with which it is found, and nothing else but tools."""
    programs = folder / "bin"
    programs.mkdir()
    for tool in ("sh", "cp", "cat", "echo"):
        (programs / tool).symlink_to(need(tool, "coreutils"))
    program = programs / "docker"
    driver = "docker" if buildx == REFUSE else "docker-container"
    program.write_text(DOCKER.format(folder=folder, buildx=buildx, driver=driver))
    program.chmod(0o755)
    return {"PATH": str(programs)}


async def save_image(folder: Path, kind: str) -> None:
    """Write saved.tar with an image that exposes port 8000."""
    build.write_layout(folder / "layout", [image(layer(file("a", "b")), ExposedPorts={"8000/tcp": {}, "53/udp": {}})])
    argv = [need("skopeo", "skopeo"), "--insecure-policy", "copy", "-q", f"oci:{folder}/layout:v1"]
    await asyncio.to_thread(subprocess.run, [*argv, f"{kind}-archive:{folder}/saved.tar"], check=True, timeout=60)


async def ship(api: ControlPlane, project: Path, *words: str, **env: str) -> Ended:
    return await api.zlayer("ship", str(project), "--detach", *words, **env)


@pytest.mark.parametrize(
    ("kind", "buildx", "calls"),
    [
        ("docker", REFUSE, ["version", "buildx", "build", "context", "save"]),
        ("oci", "cp {folder}/saved.tar image.tar", ["version", "buildx", "context"]),
    ],
)
async def test_images_of_both_kinds_of_docker_are_sent(
    tmp_path: Path, kind: str, buildx: str, calls: list[str]
) -> None:
    project, found = make_project(tmp_path), stand_in(tmp_path, buildx.format(folder=tmp_path))
    await save_image(tmp_path, kind)
    async with serving(tmp_path) as api:
        done = await ship(api, project, "--host", "shop.example.com", **found)
        assert (done.code, done.out) == (0, "my-shop revision 1\n"), done
        called = (call.split()[0] for call in (tmp_path / "calls").read_text().splitlines())
        assert set(called) == set(calls)  # three of them run at the same time
        assert "host: shop.example.com, port: 8000" in (project / "zlayer.yaml").read_text()
        [stored] = (await api.get("/api/v1/images")).json
        assert stored["name"] == f"zlayer.local/my-shop/web:{stored['digest'][7:19]}"
        again = await ship(api, project, **found)
        assert (again.code, again.out) == (0, "my-shop revision 1\n"), again


async def test_an_image_is_built_for_each_processor_that_may_run_it(tmp_path: Path) -> None:
    project, found = make_project(tmp_path), stand_in(tmp_path, f"cp {tmp_path}/saved.tar image.tar")
    await save_image(tmp_path, "oci")
    async with serving(tmp_path) as api:
        labels = {"zlayer.arch": "arm64", "disk": "ssd"}
        node = NodeRecord(id=NodeId("arm"), name="arm", version="0", cpu_millicores=1, memory_bytes=1, labels=labels)
        await api.tables.nodes.put("arm", node)
        done = await ship(api, project, "--port", "8000", **found)
        assert "linux/amd64 and linux/arm64" in done.err, done
        text = (project / "zlayer.yaml").read_text()
        (project / "zlayer.yaml").write_text(f"{text}    placement: {{node_selector: {{disk: hdd}}}}\n")
        other = await ship(api, project, **found)
        assert "with docker, linux/amd64, " in other.err, other


@pytest.mark.long
@pytest.mark.parametrize("store", STORES)
async def test_a_real_docker_builds_for_two_processors(tmp_path: Path, store: str) -> None:
    project = make_project(tmp_path, "FROM scratch\nCOPY Dockerfile /\nEXPOSE 80\n")
    with DockerEngine(store=store, has_bridge=False) as docker:
        async with serving(tmp_path) as api:
            labels = {"zlayer.arch": "arm64"}
            arm = NodeRecord(id=NodeId("arm"), name="arm", version="0", cpu_millicores=1, memory_bytes=1, labels=labels)
            await api.tables.nodes.put("arm", arm)
            for _ in range(2):
                done = await api.zlayer("ship", str(project), "--detach", within_s=100, **docker.env)
                assert (done.code, done.out) == (0, "my-shop revision 1\n"), done
            record = (await api.tables.deployments.get("my-shop")).value
            assert sorted(record.spec.services["web"].image.architectures) == ["amd64", "arm64"]


async def test_secrets_of_a_compose_project_replace_no_others(tmp_path: Path) -> None:
    project = make_project(tmp_path)
    (project / "compose.yaml").write_text("services:\n  web: {build: ., environment: {API_TOKEN: hunter2}}\n")
    found = stand_in(tmp_path, f"cp {tmp_path}/saved.tar image.tar")
    await save_image(tmp_path, "oci")
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.zlayer("secret", "set", "my-shop-api-token", "--random", "--grant", "blog")
        refused = await ship(api, project, **found)
        assert (refused.code, "which is not only for my-shop" in refused.err) == (1, True), refused
        assert [secret["version"] for secret in (await api.get("/api/v1/secrets")).json] == [1]
        await api.zlayer("secret", "grant", "my-shop-api-token", "blog", "--revoke")
        granted = await api.zlayer("secret", "grant", "my-shop-api-token", "my-shop", "my-shop-preview")
        assert "warning: everyone who may push a branch" in granted.err, granted
        shared = await ship(api, project, **found)
        assert "try: zlayer secret grant my-shop-api-token my-shop-preview --revoke\n" in shared.err, shared
        await api.zlayer("secret", "rm", "my-shop-api-token", "--yes")
        place = {
            "ZLAYER_HOST": f"https://127.0.0.1:{remote.port}",
            "ZLAYER_SOCKET": "",
            "ZLAYER_CA": remote.authority_pem,
        }
        done = await ship(api, project, **found, **place, ZLAYER_TOKEN=await remote.token("deployer", "my-shop"))
        assert (done.code, "the passwords are in the deployment's variables" in done.err) == (0, True), done
        assert "hunter2" not in (project / "zlayer.yaml").read_text()
        (project / ".env").write_text("A=b\n")
        again = await ship(api, project, **found)
        assert ".dockerignore:\n  .env\n" in again.err, again


async def test_a_caller_of_one_deployment_ships_it(tmp_path: Path) -> None:
    project, found = make_project(tmp_path), stand_in(tmp_path, f"cp {tmp_path}/saved.tar image.tar")
    await save_image(tmp_path, "oci")
    async with serving(tmp_path) as api, reached(api) as remote:
        labels = {"zlayer.arch": "arm64"}
        node = NodeRecord(id=NodeId("arm"), name="arm", version="0", cpu_millicores=1, memory_bytes=1, labels=labels)
        await api.tables.nodes.put("arm", node)
        place = {
            "ZLAYER_HOST": f"https://127.0.0.1:{remote.port}",
            "ZLAYER_SOCKET": "",
            "ZLAYER_CA": remote.authority_pem,
        }
        own, other = [await remote.token("deployer", name) for name in ("my-shop", "blog")]
        done = await ship(api, project, "--port", "8000", **found, **place, ZLAYER_TOKEN=own)
        assert (done.code, done.out) == (0, "my-shop revision 1\n"), done
        assert "linux/amd64 and linux/arm64" in done.err
        refused = await ship(api, project, **found, **place, ZLAYER_TOKEN=other)
        assert (refused.code, "this token is limited to blog" in refused.err) == (1, True), refused


async def test_a_caller_of_one_deployment_builds_on_a_builder_node(tmp_path: Path) -> None:
    """For two processors, on a laptop without any program that builds."""
    project = write_project(tmp_path / "My_Shop")
    (project / "Dockerfile").write_text("FROM scratch\nCOPY www /www\nEXPOSE 8000\n")
    (tmp_path / "none").mkdir()
    async with serving(tmp_path) as api, reached(api) as remote:
        for name, labels in (("arm", {"zlayer.arch": "arm64"}), ("node-1", {"builder": "yes"})):
            node = NodeId("arm" if name == "arm" else NODE)
            record = NodeRecord(id=node, name=name, version="0", cpu_millicores=1, memory_bytes=1, labels=labels)
            await api.tables.nodes.put(node, record)
        place = {
            "ZLAYER_HOST": f"https://127.0.0.1:{remote.port}",
            "ZLAYER_SOCKET": "",
            "ZLAYER_CA": remote.authority_pem,
            "PATH": str(tmp_path / "none"),
        }
        with usual_weight(f"zt{os.getpid()}"):
            done = await ship(api, project, **place, ZLAYER_TOKEN=await remote.token("deployer", "my-shop"))
        assert (done.code, done.out) == (0, "my-shop revision 1\n"), done
        assert "with node-1, linux/amd64 and linux/arm64" in done.err
        reader = await ship(api, project, "--builder", "node-1", **place, ZLAYER_TOKEN=await remote.token("reader"))
        assert reader.code == 1, reader


async def test_a_builder_node_gets_arguments_and_secrets(tmp_path: Path) -> None:
    project = write_project(tmp_path / "shop")
    check = '["/bin/busybox", "sh", "-c", "/bin/busybox grep ^hidden$ /run/secrets/token && /bin/busybox test $A = b"]'
    (project / "Dockerfile").write_text(
        f"FROM scratch\nARG A\nCOPY busybox /bin/busybox\nRUN --mount=type=secret,id=token {check}\nEXPOSE 80\n"
    )
    (project / "zlayer.yaml").write_text(
        "version: v1\ndeployment: shop\nservices:\n  web:\n"
        "    image: {build: {args: {A: b}, secrets: {token: $E:TOKEN}}}\n"
    )
    async with serving(tmp_path) as api:
        labels = {"builder": "yes"}
        node = NodeRecord(id=NODE, name="node-1", version="0", cpu_millicores=1, memory_bytes=1, labels=labels)
        await api.tables.nodes.put(NODE, node)
        with usual_weight(f"zt{os.getpid()}"):
            done = await ship(api, project, "--builder", "node-1", TOKEN="hidden")
    assert (done.code, done.out) == (0, "shop revision 1\n"), done


@pytest.mark.parametrize(
    ("dockerfile", "words", "expected"),
    [
        (DOCKERFILE, ["--port", "80"], "  | 5.1 npm error missing script: build\n"),
        (DOCKERFILE, ["--host", "https://a.b/"], "'https://a.b/' is not a host name"),
        (DOCKERFILE, ["--builder", "podman"], "podman is not installed"),
        (None, [], "none of zlayer.yaml, compose.yaml, Dockerfile and index.html"),
    ],
)
async def test_a_mistake_deploys_nothing_and_leaves_no_file(
    tmp_path: Path, dockerfile: str | None, words: list[str], expected: str
) -> None:
    project = make_project(tmp_path, dockerfile or "")
    if dockerfile is None:
        (project / "Dockerfile").unlink()
    found = stand_in(tmp_path, "printf '#5 RUN npm run build\\n5.1 npm error missing script: build\\n'; exit 1")
    async with serving(tmp_path) as api:
        done = await ship(api, project, *words, **found)
        assert done.code == 1
        assert expected in done.err
        assert (await api.get("/api/v1/deployments")).json == []
    assert not (project / "zlayer.yaml").exists()


async def test_the_node_checks_the_file_before_anything_is_built(tmp_path: Path) -> None:
    project, found = make_project(tmp_path), stand_in(tmp_path)
    (project / "zlayer.yaml").write_text(
        "version: v1\ndeployment: shop\nservices:\n  web:\n    image: {build: .}\n    env: {A: $S:missing}\n"
    )
    async with serving(tmp_path) as api:
        done = await ship(api, project, **found)
    assert (done.code, "missing" in done.err) == (1, True), done
    assert not (tmp_path / "calls").exists()


async def test_a_dry_run_shows_the_plan_of_the_node_and_changes_nothing(tmp_path: Path) -> None:
    project, found = make_project(tmp_path), stand_in(tmp_path, f"cp {tmp_path}/saved.tar image.tar")
    await save_image(tmp_path, "oci")
    async with serving(tmp_path) as api:
        first = await ship(api, project, "--port", "8000", "--dry-run", **found)
        assert (first.code, "my-shop is new\n" in first.out) == (0, True), first
        assert not (project / "zlayer.yaml").exists()
        await ship(api, project, "--port", "8000", **found)
        text = (project / "zlayer.yaml").read_text()
        (project / "zlayer.yaml").write_text(f"{text}    env: {{COLOUR: blue}}\n")
        second = await ship(api, project, "--dry-run", **found)
        assert second.code == 0, second
        assert "my-shop: revision 1 → 2\n" in second.out
        assert [line.split()[0] for line in second.err.splitlines()] == ["target", "changes", "changes"]
        assert "+ services.web.env.COLOUR: blue\n" in second.out
        assert (await api.get("/api/v1/deployments/my-shop")).json["revision"] == 1
        (project / "zlayer.yaml").write_text(f"{text}    env: {{A: $S:missing}}\n")
        refused = await ship(api, project, "--dry-run", **found)
        assert (refused.code, "missing" in refused.err) == (1, True), refused


async def test_an_interrupted_build_stops_and_deploys_nothing(tmp_path: Path) -> None:
    project, started = make_project(tmp_path), tmp_path / "started"
    os.mkfifo(started)
    found = stand_in(tmp_path, f"echo $$ >{started}; exec {need('sleep', 'coreutils')} 60")
    async with serving(tmp_path) as api:
        child = await api.spawn("ship", str(project), "--port", "80", **found)
        builder = int(await asyncio.to_thread(started.read_text))
        child.send_signal(signal.SIGINT)
        _, err = await child.communicate()
        assert (child.returncode, "nothing was deployed" in err.decode()) == (130, True), err
        with pytest.raises(ProcessLookupError):
            os.kill(builder, 0)
    assert not (project / "zlayer.yaml").exists()


async def test_what_is_missing_is_named(tmp_path: Path) -> None:
    project = make_project(tmp_path)
    async with serving(tmp_path) as api:
        (tmp_path / "none").mkdir()
        nothing = await ship(api, project, "--port", "80", PATH=str(tmp_path / "none"))
        assert "this machine has no program that builds images" in nothing.err
        (project / "zlayer.yaml").write_text(
            "version: v1\ndeployment: shop\nservices:\n  web:\n    image: {build: {context: api, args: {A: $E:NO_A}}}\n"
        )
        found = stand_in(tmp_path)
        assert "there is no folder" in (await ship(api, project, **found)).err
        (project / "api").mkdir()
        assert "there is no Dockerfile in" in (await ship(api, project, **found)).err
        (project / "api" / "Dockerfile").touch()
        assert "the variable NO_A is not set" in (await ship(api, project, **found)).err
