"""Updates of a compose project whose own nginx forwards to an app without `expose` or `healthcheck`."""

import contextlib
import time
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig.convert.project_folder import ProjectFolder
from rig.instance import Instance
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

IMAGE = "registry.test/nginx:1"
COMPOSE = f"""\
services:
  front: {{image: {IMAGE}, command: nginx -c /conf, volumes: ["./front.conf:/conf:ro"], depends_on: [web]}}
  web: {{image: {IMAGE}, command: "sh -c 'sleep 2; exec nginx -c /conf'", volumes: ["./web.conf:/conf:ro"%s]}}
  worker: {{image: {IMAGE}, command: sleep 9999, stop_signal: SIGKILL, volumes: ["./web.conf:/conf:ro", "out:/out"]}}
volumes: {{data: , out: }}
"""
FILE = """\
compose: compose.yaml
services:
  web: {update: {min_healthy_time: 1s}}
  worker: {update: {min_healthy_time: 1s}}
  front:
    endpoints: [{name: web, protocol: http, port: 8080, expose: public}]
    update: {min_healthy_time: 0s}
"""
CONF = "daemon off; events {} http { access_log off; server { listen %d; location / { %s; } } }"


def start(node: Instance, folder: Path, mount: str = "") -> ProjectFolder:
    write_layout(folder / "image", ["nginx:1"])
    node.zlayer("push", str(folder / "image"), IMAGE, timeout_s=300)
    shop, front = ProjectFolder(node, folder), CONF % (8080, "proxy_pass http://web:8000")
    shop.write({"compose.yaml": COMPOSE % mount, "zlayer.yaml": FILE, "front.conf": front})
    ship(shop, "return 200 one")
    return shop


def ship(shop: ProjectFolder, answer: str, code: int = 0) -> str:
    shop.write({"web.conf": CONF % (8000, answer)})
    return shop.type("ship", code=code).stderr


def test_no_request_fails_and_a_broken_version_is_rolled_back(node: Instance, tmp_path: Path) -> None:
    shop = start(node, tmp_path)
    with steady_load(node, 20) as load:
        said = ship(shop, "return 200 two")
    assert (load.failed, load.worst_s > 1, node.get("/")) == (0, True, (200, b"two"))
    assert not [line for line in said.splitlines() if "worker" in line and "listens on no port" in line]
    assert "answered 500, but 200 before" in ship(shop, "return 500", code=1)
    assert node.get("/") == (200, b"two")


@pytest.mark.long
@pytest.mark.release
def test_a_broken_version_with_a_volume_stays_and_fails_each_ship(node: Instance, tmp_path: Path) -> None:
    shop = start(node, tmp_path, ', "data:/data"')
    for answer in ("return 500", "return 500", "return 500 other"):
        assert "zlayer rollout undo shop" in ship(shop, answer, code=1)
        assert node.try_get("/") == 500
    shop.type("rollout", "undo", "shop")
    assert node.get("/") == (200, b"one")
    ship(shop, "add_header Retry-After 60 always; return 503")
    shop.write({"zlayer.yaml": FILE + "    health: {first_request: false}\n"})
    ship(shop, "return 500")


@pytest.mark.long
def test_a_site_is_judged_although_its_health_check_fails_too(node: Instance, tmp_path: Path) -> None:
    shop, check = start(node, tmp_path), "{type: command, command: [curl, -f, 'http://localhost:8080']}"
    shop.write({"zlayer.yaml": f"{FILE}    health: {{interval: 200ms, retries: 1, check: {check}}}\n"})
    ship(shop, "return 200 one")
    assert "answered 500, but 200 before" in ship(shop, "return 500", code=1)


def test_an_old_event_stream_delays_no_update_and_a_kill_is_named(node: Instance, tmp_path: Path) -> None:
    write_layout(tmp_path / "image", ["nginx:1"])
    node.zlayer("push", str(tmp_path / "image"), IMAGE, timeout_s=300)
    shop, drain_s = ProjectFolder(node, tmp_path), 6
    web = f'image: {IMAGE}, command: nginx -c /conf, volumes: ["./web.conf:/conf:ro", "data:/data"]'
    own = "endpoints: [{name: web, protocol: http, port: 8000, expose: public}], update: {min_healthy_time: 0s}"
    stop = f"stop: {{drain: {drain_s}s, grace: 1s, signal: SIGHUP}}"
    shop.write({"compose.yaml": f"services: {{web: {{{web}}}}}\nvolumes: {{data: }}"})
    shop.write({"zlayer.yaml": f"compose: compose.yaml\nservices: {{web: {{{own}, {stop}}}}}"})
    events = "location /events { default_type text/event-stream; ssi on; ssi_types *; limit_rate 2k; alias /bin/bash; }"
    ship(shop, f"{events} return 200 one")
    with node.space.connect("127.0.0.1", 8080) as stream:
        stream.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"text/event-stream" in stream.recv(1000)
        time.sleep(drain_s)
        assert "ignored SIGHUP, and was killed after 1 s" in ship(shop, "return 200 two")
    assert "open requests did not finish" not in shop.type("events", "shop").stdout


def test_an_event_stream_stays_open_until_10_s_before_the_end_of_a_long_grace(node: Instance, tmp_path: Path) -> None:
    write_layout(tmp_path / "image", ["nginx:1"])
    node.zlayer("push", str(tmp_path / "image"), IMAGE, timeout_s=300)
    shop, streams_s = ProjectFolder(node, tmp_path), 4
    web = f'image: {IMAGE}, command: nginx -c /conf, volumes: ["./web.conf:/conf:ro"]'
    own = "endpoints: [{name: web, protocol: http, port: 8000, expose: public}], update: {min_healthy_time: 0s}"
    stop = f"stop: {{drain: 0s, grace: {streams_s + 10}s, signal: SIGQUIT}}"  # nginx finishes its responses
    shop.write({"compose.yaml": f"services: {{web: {{{web}}}}}"})
    shop.write({"zlayer.yaml": f"compose: compose.yaml\nservices: {{web: {{{own}, {stop}}}}}"})
    events = "location /events { default_type text/event-stream; ssi on; ssi_types *; limit_rate 2k; alias /bin/bash; }"
    ship(shop, f"{events} return 200 one")
    with node.space.connect("127.0.0.1", 8080) as stream:
        stream.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert b"text/event-stream" in stream.recv(1000)
        asked_at = time.monotonic()
        node.zlayer("scale", "shop/web", "0", "--no-wait")
        stream.settimeout(30)
        with contextlib.suppress(ConnectionResetError):
            while stream.recv(65536):
                pass
        assert time.monotonic() - asked_at > streams_s
    node.wait(lambda: not node.replicas("shop/web"), "nginx to exit")
    assert "killed" not in shop.type("events", "shop").stdout


@pytest.mark.long
def test_a_worker_keeps_its_image_and_an_undo_names_the_files_of_a_job(node: Instance, tmp_path: Path) -> None:
    shop, other = start(node, tmp_path), "127.0.0.1:3675/zlayer/web:v1"
    job = "  assets: {rtype: job, image: {name: '%s'}, command: {entrypoint: [echo]}, volumes: [{name: s, target: /s}]}"
    for image in (IMAGE, other):
        shop.write({"zlayer.yaml": FILE + job % image})
        ship(shop, "return 200 one")
    assert "zlayer job run shop/assets" in shop.type("rollout", "undo", "shop").stderr
    shop.write({"compose.yaml": (COMPOSE % "").replace(f"{IMAGE}, command: sleep", f"{other}, entrypoint: sleep")})
    assert f"worker keeps {other}" in ship(shop, "return 500", code=1)
    assert node.get("/") == (200, b"one")
