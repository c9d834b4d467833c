"""Ports, names, life cycle and rights of compose projects, where the differential test cannot compare them: in updates,
on several nodes, between deployments, and with the API's roles."""

import json
import shlex
import textwrap
from pathlib import Path
from typing import Any

import pytest
from rig.cli.docker_engine import DockerEngine
from rig.cluster import cluster_of
from rig.convert.project_folder import ProjectFolder
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(500)]

# Answers with its variable WHO and its host name, on IPv4 only: at three TCP ports and one UDP port
SERVER = textwrap.dedent("""
    import os, signal, socket, socketserver, threading
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    name = f"{os.environ.get('WHO', '')}{socket.gethostname()}".encode()
    class Stream(socketserver.BaseRequestHandler):
        def handle(self):
            self.request.sendall(name)
    class Datagram(socketserver.BaseRequestHandler):
        def handle(self):
            self.request[1].sendto(name, self.client_address)
    threading.Thread(target=socketserver.UDPServer(("", 1025), Datagram).serve_forever).start()
    for port in (1025, 6380, 8080):
        threading.Thread(target=socketserver.TCPServer(("", port), Stream).serve_forever).start()
""")
# Prints the answer of each HOST:PORT[/udp]. Datagrams come from one port, as those of a client that keeps its socket.
ASK = textwrap.dedent("""
    import socket, sys
    for target in sys.argv[1:]:
        host, port = target.removesuffix("/udp").split(":")
        with socket.socket(type=socket.SOCK_DGRAM if "/udp" in target else socket.SOCK_STREAM) as client:
            client.settimeout(3)
            try:
                client.bind(("", 4000 * ("/udp" in target)))
                client.connect((host, int(port)))
                if "/udp" in target:
                    client.send(b"?")
                print(client.recv(99).decode())
            except OSError as exc:
                print({ConnectionRefusedError: "refused", socket.gaierror: "unknown"}.get(type(exc), "silent"))
""")
BUSYBOX = "127.0.0.1:3675/zlayer/web:v1"


def server(**keys: Any) -> dict[str, Any]:
    return {"image": "127.0.0.1:3675/zlayer/echo:v1", "restart": "always", "command": ["-c", SERVER]} | keys


def shell(script: str, **keys: Any) -> dict[str, Any]:
    return {"image": BUSYBOX, "entrypoint": ["sh", "-c", script]} | keys


def write(project: ProjectFolder, networks: dict[str, Any] | None = None, **services: dict[str, Any]) -> None:
    whole = {"services": services, "networks": networks or {}, "volumes": {"data": {}}}
    project.write({"compose.yaml": json.dumps(whole, indent=1)})


def ask(node: Instance, client: str, *targets: str) -> list[str]:
    return node.zlayer("exec", client, "--", "python3", "-c", ASK, *targets).stdout.split()


def address_of(project: ProjectFolder, name: str, client: str = "app") -> str:
    return project.inside(client, f"python3 -c 'import socket; print(socket.gethostbyname(\"{name}\"))'")


def test_a_name_leads_to_every_port_only_for_those_who_share_a_network(shared: Instance, tmp_path: Path) -> None:
    shop, other = ProjectFolder(shared, tmp_path), ProjectFolder(shared, tmp_path, "other")
    aliases = {"default": {"aliases": ["smtp_in", "mail.example.test"]}}
    write(
        shop,
        {"back": {"internal": True}},
        mail=server(ports=["8025:8025", "8080:8080"], networks=aliases),  # the first port is closed
        app=server(networks=["default", "back"]),
        db=server(networks=["back"], expose=[6380]),
    )
    shop.type("ship")
    write(other, app=server())
    other.type("ship")
    names = ("mail:1025", "mail:1025/udp", "mail:8080", "smtp_in:1025", "mail.example.test:1025", "shop-mail-1:1025")
    assert ask(shared, "shop/app", *names, "db:1025", "mail:1") == ["mail-1"] * 6 + ["db-1", "refused"]
    mail = address_of(shop, "mail")
    assert ask(shared, "shop/mail", f"{mail}:1025", "192.0.2.2:8080") == ["mail-1", "mail-1"]
    assert ask(shared, "other/app", f"{mail}:1025", f"{mail}:1025/udp", f"{mail}:8080") == ["refused"] * 3
    assert ask(shared, "other/app", "smtp_in:1025", "smtp_in.shop.zlayer.internal:1025") == ["unknown"] * 2

    assert ask(shared, "shop/mail", "db:1025", "db:6380", "db:1025/udp") == ["refused"] * 3
    outside = ("192.0.2.2:8080", "192.0.2.1:80", "mail:1025", "example.test:80")  # the node, and its rig's router
    assert ask(shared, "shop/db", "app:1025", *outside) == ["app-1", "refused", "refused", "refused", "unknown"]


def test_every_port_follows_replicas_and_updates_on_two_nodes(tmp_path: Path) -> None:
    def on(node: str, **deploy: Any) -> dict[str, Any]:
        return {"placement": {"constraints": [f"node.hostname == {node}"]}} | deploy

    with cluster_of(2) as cluster:
        cluster.start()
        node, shop = cluster.server, ProjectFolder(cluster.server, tmp_path)
        others = {"app": server(deploy=on("node-1")), "web": server(deploy={"replicas": 3})}
        write(shop, mail=server(deploy=on("node-2")), **others)
        shop.type("ship")
        assert ask(node, "shop/app", "mail:1025", "mail:1025/udp") == ["mail-1"] * 2
        assert {*ask(node, "shop/app", *["web:1025"] * 60)} == {"web-1", "web-2", "web-3"}
        assert ask(node, "shop/app", "shop-web-2:1025") == ["web-2"]
        mail = address_of(shop, "mail")
        write(shop, mail=server(deploy=on("node-2"), environment={"WHO": "new-"}), **others)
        shop.type("ship")
        assert ask(node, "shop/app", f"{mail}:1025", f"{mail}:1025/udp") == ["new-mail-1"] * 2

        other = ProjectFolder(node, tmp_path, "other")
        write(other, app=server(deploy=on("node-1")))
        other.type("ship")
        assert ask(node, "other/app", f"{mail}:1025", f"{mail}:1025/udp") == ["refused"] * 2


def test_a_task_completes_once_and_dependents_stop_first(shared: Instance, tmp_path: Path) -> None:
    def until_stopped(name: str, pause_s: int, **keys: Any) -> dict[str, Any]:
        script = f"trap 'sleep {pause_s}; echo {name} >>/data/log; exit' TERM; sleep 9999 & wait"
        return shell(script, restart="always", volumes=["data:/data"], **keys)

    shop = ProjectFolder(shared, tmp_path)
    load = shell("echo load >>/data/log", restart="no", volumes=["data:/data"])
    services = {"load": load, "db": until_stopped("db", 0), "web": until_stopped("web", 2, depends_on=["db", "load"])}
    write(shop, **services)
    shop.type("ship")
    assert "no problems" in shop.type("status").stdout
    assert "completed" in shop.type("status", "shop").stdout
    assert "completed" in shop.type("why", "shop/load").stdout
    write(shop, **services, more=shell("exit 0"))
    shop.type("ship")
    assert shop.inside("db", "cat /data/log") == "load"
    shop.type("stop", "shop")
    shop.type("start", "shop/db")
    assert shop.inside("db", "cat /data/log").split() == ["load", "web", "db"]
    write(shop, **services, more=shell("exit 3", restart="no"))
    assert "exited with code 3" in shop.type("ship", code=1).stderr


def test_the_images_check_decides_about_dependents_but_not_about_traffic(shared: Instance, tmp_path: Path) -> None:
    with DockerEngine() as docker:
        docker.import_busybox("base")
        change = "HEALTHCHECK --interval=1s --retries=2 CMD test -e /tmp/up"
        docker.run("commit", "--change", change, docker.run("create", "base").strip(), "checked:1")
        docker.run("save", "--output", str(docker.base / "image.tar"), "checked:1")
        shared.zlayer("push", str(docker.base / "image.tar"))
    shop = ProjectFolder(shared, tmp_path)
    script = "echo page >/tmp/index.html; httpd -p 80 -h /tmp; sleep 4; touch /tmp/up /data/up; exec sleep 9999"
    web = shell(script, image="checked:1", ports=["8099:80"], volumes=["data:/data"], stop_signal="SIGKILL")
    after = shell("test -e /data/up", restart="no", volumes=["data:/data"])
    write(shop, web=web, after=after | {"depends_on": {"web": {"condition": "service_healthy"}}})
    shop.type("ship")
    shop.inside("web", "rm /tmp/up")
    shared.wait(lambda: shared.replicas("shop/web")[0]["health"] == "unhealthy", "the failed check")
    assert shared.inside("curl", "-sS", "-m", "5", "http://127.0.0.1:8099/").strip() == "page"


def test_a_host_serves_visitors_while_containers_call_the_port_itself(shared: Instance, tmp_path: Path) -> None:
    shop = ProjectFolder(shared, tmp_path)
    web = {"image": "127.0.0.1:3675/zlayer/echo:v1", "ports": ["127.0.0.1:9090:8080"]}
    write(shop, web=web, app=server(), cache=server(ports=["6379:6379"]))
    own = "{name: site, protocol: http, port: 8080, expose: public, host: shop.test}"
    shop.write({"zlayer.yaml": f"compose: [compose.yaml]\nservices: {{web: {{endpoints: [{own}]}}}}\n"})
    assert "port 6379 of cache (Redis) becomes public" in shop.type("ship", code=2).stderr
    shop.type("ship", "--yes")
    shop.type("ship")
    assert b"forwarded" in shared.get("/headers", host="shop.test")[1].lower()
    script = "import urllib.request as u; print(u.urlopen('http://web:8080/headers').read())"
    assert "forwarded" not in shop.inside("app", f'python3 -c "{script}"').lower()


def test_one_consent_of_an_admin_covers_one_deployment(instance: Instance, tmp_path: Path) -> None:
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start()
    media, private = tmp_path / "media", tmp_path / "private"
    for folder in (media, private):
        folder.mkdir()
        (folder / "file").write_text(folder.name)

    def mount(project: ProjectFolder, folder: Path, **keys: Any) -> None:
        keys |= {"volumes": [f"{folder}:/media"], "cap_add": ["NET_ADMIN"], "stop_signal": "SIGKILL"}
        write(project, web=shell("exec sleep 9999", **keys))

    def log_in(name: str, *rights: str) -> ProjectFolder:
        caller = ProjectFolder(instance, tmp_path)
        caller.env |= {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / name)}
        caller.type(*shlex.split(instance.zlayer("ctx", "invite", name, *rights).stdout)[1:])
        return caller

    def refusal(caller: ProjectFolder, *words: str) -> str:
        return caller.type("ship", *words, code=1).stderr

    shop, other = ProjectFolder(instance, tmp_path), ProjectFolder(instance, tmp_path, "other")
    limited = log_in("ci", "--role", "deployer", "--deployment", "shop")
    mount(shop, media)
    assert "zlayer ship --allow-machine" in refusal(shop)
    for caller in (limited, log_in("all", "--role", "deployer")):
        assert "may not give rights on the machine" in refusal(caller, "--allow-machine")
    assert f"write access to the folder {media}" in shop.type("ship", "--allow-machine").stderr
    mount(shop, media, environment={"VERSION": "2"})
    limited.type("ship")
    assert shop.inside("web", "cat /media/file; echo $VERSION") == "media2"

    mount(shop, private)
    assert "reaches further" in refusal(limited)
    assert "this node does not allow" in refusal(shop)
    mount(other, media)
    assert "this node does not allow" in other.type("deploy", "compose.yaml", code=1).stderr


def test_a_completed_service_with_a_granted_folder_is_backed_up(instance: Instance, tmp_path: Path) -> None:
    instance.start()
    shop, media = ProjectFolder(instance, tmp_path), tmp_path / "media"
    media.mkdir()
    script = "echo row | tee -a /data/table /media/table"
    write(shop, load=shell(script, user="root", restart="no", volumes=["data:/data", f"{media}:/media"]))
    shop.type("ship", "--allow-machine")
    instance.add_target("nas", str(tmp_path / "nas"), "--all")
    instance.wait(lambda: "1 of 1 good, 1 proven" in instance.zlayer("status", check=False).stdout, "a proof", 120)
    assert (media / "table").read_text() == "row\n"
