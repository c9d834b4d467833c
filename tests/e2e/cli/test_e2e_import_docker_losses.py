"""`zlayer import docker` with a real Docker Engine: data and settings arrive, or are named before anything stops."""

import os
import subprocess
from collections.abc import Iterator

import pytest
from rig.cli.docker_host import SLEEP, DockerHost, each_store
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(400), each_store]


@pytest.fixture
def docker(instance: Instance, store: str) -> Iterator[DockerHost]:
    """Docker beside a node that may mount all of Docker's folders."""
    with DockerHost(instance, store) as host:
        (instance.config / "config.yaml").write_text(f"allow_host_path: [{host.base}]\n")
        instance.start()
        yield host


def assert_refused(docker: DockerHost, project: str, *words: str) -> None:
    """Check that a switch fails with these words, and that no container stopped."""
    started = ("inspect", "--format", "{{.State.Running}} {{.State.StartedAt}}", *sorted(docker.running()))
    before = docker.run(*started)
    refused = docker.switch(project)
    assert refused.returncode == 1, refused.stderr
    error = refused.stderr.partition("nothing was stopped")[2]
    assert all(word in error for word in words), refused.stderr
    assert docker.run(*started) == before


def switch(docker: DockerHost, *projects: str) -> str:
    """Move projects, and return the remarks."""
    moved = docker.switch(*projects)
    assert moved.returncode == 0, moved.stderr
    return moved.stderr.partition("stopping ")[0]


def subpath(volume: str, folder: str, target: str) -> dict[str, object]:
    return {"type": "volume", "source": volume, "target": target, "volume": {"subpath": folder}}


def test_anonymous_inherited_and_partly_mounted_volumes_arrive(docker: DockerHost) -> None:
    docker.run("volume", "create", "store")
    docker.run("run", "--rm", "--volume", "store:/store", "busybox", "mkdir", "/store/mine", "/store/theirs")
    memory = {"driver_opts": {"type": "tmpfs", "device": "tmpfs"}}
    scratch = {"type": "tmpfs", "target": "/scratch", "tmpfs": {"size": 1 << 20}}
    services = {
        "web": {"volumes": ["/anonymous", subpath("store", "mine", "/part"), "memory:/memory"]},
        "heir": {"volumes_from": ["web"]},
        "worker": {"volumes": ["/state", scratch], "scale": 2},
        "archive": {"volumes": ["old:/old"]},
    }
    docker.compose_up("shop", services, volumes={"store": {"external": True}, "memory": memory, "old": {}})
    docker.run("stop", "shop-archive-1")
    for container, path in (("web-1", "/anonymous/a"), ("web-1", "/part/b"), ("worker-1", "/state/c")):
        docker.write(f"shop-{container}", path, container)
    docker.write("shop-worker-2", "/state/c", "worker-2")
    docker.write("shop-web-1", "/app.sqlite", "rows")
    docker.write("shop-worker-2", "/srv/uploads/photo", "pixels")
    docker.import_docker()
    docker.edit("shop", "name: web-anonymous", "name: renamed")
    remarks = switch(docker, "shop")
    for service in ("web", "heir"):
        assert docker.read(f"shop/{service}", "/anonymous/a", "/part/b") == "web-1\n" * 2
    assert {docker.read(f"shop/{name}", "/state/c") for name in ("worker", "worker-2")} == {"worker-1\n", "worker-2\n"}
    sizes = {volume.target: volume.size_bytes for volume in docker.services("shop")["worker"].volumes if volume.tmpfs}
    assert sizes == {"/scratch": 1 << 20}
    assert "memory is in memory in Docker" in remarks
    assert "does not run. Its volumes stay in Docker: shop_old" in remarks
    assert "stay behind: /app.sqlite\n" in remarks
    assert "stay behind: /srv/uploads\n" in remarks


def test_a_stopped_project_moves_with_a_volume_that_docker_has_unmounted(docker: DockerHost) -> None:
    disk = docker.folder("disk")
    bound = {"driver_opts": {"type": "none", "o": "rbind", "device": str(disk)}}
    docker.compose_up("shop", {"web": {"volumes": ["data:/data"], "restart": "always"}}, volumes={"data": bound})
    docker.write("shop-web-1", "/data/orders", "42")
    docker.run("stop", "shop-web-1")
    assert f"data is copied from {disk}" in switch(docker, "shop")
    assert docker.read("shop/web", "/data/orders") == "42\n"
    docker.stop()
    docker.start()
    assert docker.running() == set()


def test_a_volume_on_another_file_system_is_refused_until_the_file_mounts_it(docker: DockerHost) -> None:
    # Docker mounts NFS, CIFS and block devices with the same code; an overlay needs no server and no device
    lower, upper, work = (docker.folder(name) for name in ("lower", "upper", "work"))
    options = {"type": "overlay", "device": "overlay", "o": f"lowerdir={lower},upperdir={upper},workdir={work}"}
    docker.compose_up("shop", {"web": {"volumes": ["share:/share"]}}, volumes={"share": {"driver_opts": options}})
    docker.write("shop-web-1", "/share/orders", "42")
    assert "cannot be switched: Docker mounts the volume shop_share" in docker.import_docker().stderr
    assert_refused(docker, "shop", "shop_share", "`host: FOLDER` instead of `name: share`")
    docker.edit("shop", "name: share", f"host: {upper}")
    switch(docker, "shop")
    assert docker.read("shop/web", "/share/orders") == "42\n"


def test_containers_that_share_files_are_not_separated(docker: DockerHost) -> None:
    media = docker.folder("shop") / "app/media"
    media.mkdir(parents=True)
    services = {"web": {"volumes": ["data:/data", "./app:/app"]}, "files": {"volumes": ["./app/media:/media"]}}
    docker.compose_up("shop", services, volumes={"data": {}})
    docker.compose_up("report", {"job": {"volumes": ["shop_data:/in:ro"]}}, volumes={"shop_data": {"external": True}})
    assert_refused(docker, "shop", "report-job-1 also uses the volume data")
    assert_refused(docker, "report", "shop-web-1 also uses the volume data")
    docker.edit("shop", "name: data", f"host: {docker.run('volume', 'inspect', '-f', '{{.Mountpoint}}', 'shop_data')}")
    assert f"{media} is not copied" in switch(docker, "shop")
    docker.node.zlayer("exec", "shop/web", "--", "sh", "-c", "echo new | tee /data/a >/app/media/b")
    assert docker.run("exec", "report-job-1", "cat", "/in/a") == "new"
    assert docker.read("shop/files", "/media/b") == "new\n"

    docker.compose_up("wiki", {"web": {"volumes": ["data:/data"]}}, volumes={"data": {}})
    docker.write("wiki-web-1", "/data/public/page", "text")
    both = {"web": {"volumes": ["data:/data"]}, "files": {"volumes": [subpath("data", "public", "/www")]}}
    docker.compose_up("wiki", both, volumes={"data": {}})
    assert_refused(docker, "wiki", "data-public is a folder in the volume data")


def test_single_files_arrive_or_are_refused(docker: DockerHost) -> None:
    folder = docker.folder("notes")
    (folder / "notes.db").write_bytes(b"SQLite format 3\0")
    (folder / "settings.json").write_text("{}")
    mounts = ["./notes.db:/data/notes.db", "./settings.json:/etc/settings.json"]
    docker.compose_up("notes", {"web": {"volumes": mounts}})
    docker.write("notes-web-1", "/etc/settings.json", "changed")
    assert_refused(docker, "notes", "would start without /data/notes.db")
    docker.edit("notes", "    files:", f"    volumes: [{{host: {folder}, target: /data}}]\n    files:")
    assert_refused(docker, "notes", "settings.json has changed since the container started")
    docker.run("restart", "--time", "0", "notes-web-1")
    switch(docker, "notes")
    assert docker.read("notes/web", "/data/notes.db", "/etc/settings.json") == "SQLite format 3\0changed\n"


def test_containers_that_a_stop_would_delete_are_refused(docker: DockerHost) -> None:
    docker.start_container("cache", "--rm", "--volume", "/data")
    assert_refused(docker, "cache", "cache was started with --rm")
    docker.run("swarm", "init", "--advertise-addr", "127.0.0.1", "--listen-addr", "127.0.0.1")
    usual = ["service", "create", "--quiet", "--no-resolve-image", "--stop-grace-period", "1s"]
    docker.run(*usual, "--name", "queue", "--mount", "type=volume,target=/data", "busybox", *SLEEP)
    assert_refused(docker, "queue", "Swarm deletes the volume at /data")

    docker.run(*usual, "--name", "blog", "--mount", "type=volume,source=posts,target=/posts", "busybox", *SLEEP)
    (task,) = (name for name in docker.running() if name.startswith("blog."))
    docker.write(task, "/posts/first", "hello")
    assert "left out" not in switch(docker, "blog")
    assert docker.read("blog/blog", "/posts/first") == "hello\n"
    assert docker.run("service", "inspect", "--format", "{{.Spec.Mode.Replicated.Replicas}}", "blog") == "0"


def test_each_service_keeps_its_image_and_other_deployments_keep_theirs(docker: DockerHost) -> None:
    node = docker.node
    docker.build("app:1", "RUN echo pushed >/version")
    docker.run("save", "--output", str(docker.base / "app.tar"), "app:1")
    node.zlayer("push", str(docker.base / "app.tar"), "app:1")
    service = "{image: {name: 'app:1'}, command: {args: [sleep, '1000']}, stop: {grace: 1s}}"
    other = f"version: v1\ndeployment: other\nservices:\n  web: {service}\n"
    node.deploy(other)
    app = {"image": "app:1", "command": SLEEP}
    for project, services, version in (("shop", ["old"], "1"), ("shop", ["old", "new"], "2"), ("blog", ["web"], "3")):
        docker.build("app:1", f"RUN echo {version} >/version")
        docker.run("tag", "app:1", f"kept:{version}")  # containerd's store deletes an image that loses its last name
        docker.compose_up(project, dict.fromkeys(services, app), only=services[-1])
    switch(docker, "shop", "blog")
    assert [docker.read(name, "/version") for name in ("shop/old", "shop/new", "blog/web")] == ["1\n", "2\n", "3\n"]
    assert "nothing to do" in node.zlayer("plan", str(node.spec_file(other))).stdout
    node.deploy(other.replace("1000", "1001"))
    assert docker.read("other/web", "/version") == "pushed\n"


def test_a_container_whose_image_was_built_again_keeps_its_version_or_is_refused(
    docker: DockerHost, store: str
) -> None:
    docker.build("app:1", "RUN echo running >/version")
    docker.start_container("shop", image="app:1")
    docker.build("app:1", "RUN echo next >/version")
    if store == "containerd":
        assert_refused(docker, "shop", "Docker no longer has the image of shop")
    else:
        switch(docker, "shop")
        assert docker.read("shop/shop", "/version") == "running\n"


def test_a_file_of_an_earlier_release_gets_dockers_image_under_the_deployments_name(docker: DockerHost) -> None:
    docker.compose_up("shop", {"web": {}})
    docker.import_docker()
    docker.edit("shop", "zlayer.local/shop/busybox:latest", "busybox")
    assert "the file now names Docker's copy of busybox" in switch(docker, "shop")
    assert "docker.io/library/busybox" not in docker.node.zlayer("images", "ls").stdout


def test_a_password_does_not_replace_the_secret_of_another_deployment(docker: DockerHost) -> None:
    docker.compose_up("shop", {"web": {"environment": {"DB_PASSWORD": "first-one"}}})
    docker.compose_up("shop-db", {"web": {"environment": {"PASSWORD": "second-one"}}})
    switch(docker, "shop")
    assert_refused(docker, "shop-db", "the secret shop-db-password belongs to shop/web")


def test_settings_are_converted_or_named(docker: DockerHost) -> None:
    docker.run("network", "create", "--internal", "--subnet", "172.30.0.0/24", "inner")
    converted = ["--init", "--cpu-quota", "50000", "--cpu-shares", "512", "--memory-reservation", "64m"]
    converted += ["--log-opt", "max-size=1m", "--hostname", "mail", "--domainname", "example.com"]
    converted += ["--group-add", "20", "--tty"]
    named = {
        "dns": ["--dns", "127.0.0.53"],
        "dns_search": ["--dns-search", "example.com"],
        "security_opt": ["--security-opt", "seccomp=unconfined"],
        "pid": ["--pid", "host"],
        "ipc": ["--ipc", "host"],
        "oom_score_adj": ["--oom-score-adj", "500"],
        "publish_all_ports": ["--publish-all"],
    }
    options = [word for words in named.values() for word in words]
    docker.start_container("odd", *converted, *options, "--network", "inner", "--ip", "172.30.0.9")
    docker.start_container("plain")
    remarks = docker.import_docker().stderr
    for key in named:
        assert f"services.odd.{key}: left out" in remarks
    assert "its networks are internal in Docker" in remarks
    assert "its fixed address 172.30.0.9 is left out" in remarks
    assert "plain:" not in remarks
    assert "stay behind" not in remarks
    odd = docker.services("inner")["odd"]
    assert (odd.init_process, odd.hostname, odd.groups, odd.stdin) == (True, "mail.example.com", ("20",), "tty")
    text = (docker.out / "inner.yaml").read_text()
    assert all(field in text for field in ("cpu: 0.5", "cpu_weight: 50", "memory: 64Mi", "max_size: 1Mi")), text


def test_services_keep_their_names_and_ports_for_each_other(docker: DockerHost) -> None:
    serve = ["sh", "-c", "echo answer >/tmp/index.html; httpd -p 9090 -h /tmp; exec httpd -f -p 8080 -h /tmp"]
    api = {"command": serve, "expose": [8080], "container_name": "backend"}
    networks = {"networks": {"default": {"aliases": ["internal"]}}}
    docker.compose_up("shop", {"api": api | networks, "web": {"links": ["api:linked"]}})
    docker.run("exec", "shop-web-1", "sh", "-c", "until wget -qO- http://api:8080; do sleep 0.1; done")
    docker.start_container("report", "--network", "shop_default", "--env", "URL=http://backend:8080/")
    docker.run("run", "--detach", "--name", "store", "--stop-timeout", "1", "busybox", *serve)
    docker.start_container("client", "--link", "store:database")
    remarks = switch(docker, "shop", "client")
    assert "report will not reach api as backend any more" in remarks
    calls = {"shop/web": ("backend:8080", "internal:9090", "linked:8080"), "client/client": ("database:8080",)}
    for service, addresses in calls.items():
        for address in addresses:
            assert docker.node.zlayer("exec", service, "--", "wget", "-qO-", f"http://{address}").stdout == "answer\n"


def coolify_labels(kind: str, resource: str, uuid: str, service: str) -> dict[str, object]:
    """Return a service as Coolify writes it (coollabsio/coolify, `defaultLabels` in bootstrap/helpers/docker.php)."""
    labels = {"managed": "true", f"{kind}Id": "1", "type": kind, "name": f"{service}-{uuid}", "pullRequestId": "0"}
    labels |= {"resourceName": resource, "projectName": "acme", "environmentName": "production"}
    labels |= {"serviceName": service, "service.subName": service} if kind == "service" else {"serviceName": resource}
    return {"container_name": f"{service}-{uuid}", "labels": {f"coolify.{key}": text for key, text in labels.items()}}


def test_each_container_of_coolify_keeps_its_data(docker: DockerHost) -> None:
    resources = [("application", "shop", "k8w", "db"), ("service", "wiki", "q7c", "postgresql")]
    resources += [("service", "chat", "z2m", "postgresql")]
    for kind, resource, uuid, database in resources:
        services = {name: coolify_labels(kind, resource, uuid, name) for name in (resource, database)}
        services[database]["volumes"] = ["data:/data"]
        docker.compose_up(uuid, services, volumes={"data": {}})
        docker.write(f"{database}-{uuid}", "/data/owner", resource)
    switch(docker)
    services = ("acme/db", "acme-wiki/postgresql", "acme-chat/postgresql")
    assert [docker.read(service, "/data/owner") for service in services] == ["shop\n", "wiki\n", "chat\n"]
    assert [*docker.services("acme")] in (["db", "shop"], ["shop", "db"])


def test_an_app_of_kamal_with_a_destination_moves_with_its_accessory(docker: DockerHost) -> None:
    # basecamp/kamal: `run` in lib/kamal/commands/app.rb and accessory.rb
    docker.run("network", "create", "kamal")
    data = docker.folder("root") / "shop-db/data"
    labels = ["--label", "service=shop", "--label", "role=web", "--label", "destination=production"]
    for version in ("1111", "2222"):
        docker.start_container(f"shop-web-production-{version}", "--network", "kamal", *labels, "-e", "DB_HOST=shop-db")
    docker.run("stop", "shop-web-production-1111")
    docker.start_container("shop-db", "--network", "kamal", "--label", "service=shop-db", "--volume", f"{data}:/data")
    docker.write("shop-db", "/data/orders", "42")
    assert "left out" not in switch(docker)
    assert [volume.name for volume in docker.services("shop-production")["shop-db"].volumes] == ["data"]
    assert docker.read("shop-production/shop-db", "/data/orders") == "42\n"


def test_a_container_that_is_started_while_the_question_waits_ends_the_switch(docker: DockerHost) -> None:
    docker.compose_up("shop", {"web": {"volumes": ["data:/data"]}}, volumes={"data": {}})
    keyboard, terminal = os.openpty()
    argv = [*docker.node.command(), "import", "docker", "--switch", "--host", docker.address, "--out", str(docker.out)]
    with subprocess.Popen(argv, stdin=terminal, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as command:
        try:
            assert command.stderr is not None
            shown = b""
            while b"[y/N]" not in shown:
                piece = os.read(command.stderr.fileno(), 4096)
                assert piece, shown
                shown += piece
            docker.start_container("nightly", "--volume", "shop_data:/data")
            os.write(keyboard, b"y\n")
            errors = command.communicate(timeout=120)[1].decode()
        finally:
            command.kill()
            os.close(keyboard)
            os.close(terminal)
    assert command.returncode == 1, errors
    assert "nightly was started during the copy, and uses the volume data" in errors
    assert "stopping" not in errors
    assert docker.running() == {"nightly", "shop-web-1"}


def test_an_app_that_answers_with_an_error_only_on_zlayer_returns_to_docker(docker: DockerHost) -> None:
    status = "$$([ -e /tmp/state ] && echo 200 || echo 500)"
    answer = rf"printf 'HTTP/1.1 %s X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n' {status}; sleep 0.2"
    server = ["nc", "-ll", "-p", "8080", "-e", "sh", "-c", answer]
    check = {"test": ["CMD", "true"], "interval": "1s", "retries": 1}  # shortens the time that the app gets to start
    docker.compose_up("site", {"web": {"command": server, "ports": ["8080:8080"], "init": True, "healthcheck": check}})
    docker.write("site-web-1", "/tmp/state", "outside of volumes")
    moved = docker.switch("site")
    assert (moved.returncode, "unlike its container in Docker" in moved.stderr) == (1, True), moved.stderr
    assert "site-web-1" in docker.running()
