"""The table of bad states: each is listed, reaches a webhook and Prometheus, and leaves after its repair. States that
need two nodes are in tests/cluster/test_cluster_problems.py."""

import contextlib
import datetime
import http.client
import json
import os
import signal
import socket
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from rig.instance import Instance
from rig.observability.problem_watch import QUICK, ProblemWatch, prepare, watching
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

APP = """
import http.server, time
class App(http.server.BaseHTTPRequestHandler):
    mode = "ok"
    def do_POST(self):
        App.mode = self.path[1:]
        self.answer(200)
        hoard = []
        while App.mode == "leak":
            hoard.append(b"x" * 2**23)
    def do_GET(self):
        while App.mode == "hang" or self.path == "/poll":
            time.sleep(0.2)
        self.answer(500 if App.mode == "fail" or self.path == "/bug" else 200 if self.path == "/" else 404)
    def answer(self, status):
        self.wfile.write(b"HTTP/1.0 %d X\\r\\nContent-Length: 0\\r\\n\\r\\n" % status)
http.server.socket.getfqdn = str
http.server.ThreadingHTTPServer.handle_error = lambda *_: None
http.server.ThreadingHTTPServer(("", 8080), App).serve_forever()
"""
CHECK = {"type": "http", "url": "http://localhost:8080/"}
CHECKED = {"interval": "500ms", "timeout": "2s", "retries": 2, "start_grace": "30s", "check": CHECK}
QUICK_STOP = {"grace": "0s", "drain": "1s"}
DATA: dict[str, Any] = {"volumes": [{"name": "data", "target": "/data"}], "backup": {"schedule": "never"}}
UFW = """table ip filter {
  chain ufw-user-input { tcp dport 22 accept; }
  chain INPUT { type filter hook input priority 0; policy drop; iifname lo accept; ct state established accept;
    jump ufw-user-input; }
}"""


@pytest.fixture
def watch(instance: Instance) -> Iterator[ProblemWatch]:
    prepare(instance)
    instance.start()
    with watching(instance) as made:
        yield made


def app(host: str, **more: Any) -> dict[str, object]:
    """Return a service with the default check, at HOST.test."""
    fields = {"command": {"entrypoint": ["python3", "-c", APP]}, "endpoints": endpoint(host=f"{host}.test")}
    return service(**fields | {"health": {}, "stop": QUICK_STOP} | more)


def shell(script: str, **more: Any) -> dict[str, object]:
    """Return a service without endpoints."""
    fields = {"command": {"entrypoint": ["sh", "-c", script]}, "endpoints": [], "health": {}, "stop": QUICK_STOP}
    return service("web:v1", **fields | more)


def cron(script: str) -> dict[str, object]:
    fields = shell(script, rtype="cron", schedule="*/3 * * * * *")
    return {key: value for key, value in fields.items() if key not in ("scale", "endpoints", "health", "update")}


def set_mode(node: Instance, name: str, mode: str) -> None:
    """Change how the first replica of an `app` behaves."""
    node.ask(f"/{mode}", method="POST", address=node.replicas(name)[0]["address4"])


@contextlib.contextmanager
def visitors(node: Instance, *urls: str) -> Iterator[None]:
    """Request each HOST/PATH again and again, and give up after a second."""
    has_ended = threading.Event()

    def visit(host: str, path: str) -> None:
        while not has_ended.wait(0.3):
            with contextlib.suppress(OSError, http.client.HTTPException):
                node.ask(f"/{path}", host=f"{host}.test", timeout_s=1)

    threads = [threading.Thread(target=visit, args=url.split("/")) for url in urls]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        has_ended.set()
        for thread in threads:
            thread.join()


def why(node: Instance, target: str) -> str:
    return str(node.json("why", target)["cause"])


def test_failing_requests(watch: ProblemWatch) -> None:
    node = watch.node
    inner = [{"name": "http", "protocol": "http", "port": 8080}]
    node.deploy(
        deployment(
            "shop",
            errors=app("errors"),
            hangs=app("hangs"),
            guarded=app("guarded", endpoints=endpoint(host="guarded.test", auth={"forward": "login.shop"})),
            login=app("login", endpoints=inner),
            checked=app("checked", health=CHECKED | {"on_unhealthy": "eject"}),
            pair=app("pair", replicas=2, health=CHECKED | {"on_unhealthy": "eject"}),
        )
    )
    modes = {"errors": "fail", "hangs": "hang", "checked": "hang", "pair": "fail"}
    table = {
        "requests/shop/errors": "error",  # the app answers 500
        "requests/shop/hangs": "error",  # the app hangs, with the default check
        "requests/shop/guarded": "error",  # its auth service is stopped
        "replicas/shop/pair": "error",  # one of two replicas is unhealthy
        "service/shop/checked": "error",  # the app hangs, with an HTTP check
    }
    with visitors(node, "errors/", "hangs/", "guarded/", "checked/", "pair/"):
        for name, mode in modes.items():
            set_mode(node, f"shop/{name}", mode)
        node.zlayer("scale", "shop/login", "0")
        watch.expect(table)
        assert watch.listed().keys() == table.keys()
        assert "most requests to shop/errors fail" in why(node, "http://errors.test:8080/")
        assert "most requests to shop/hangs get no answer" in why(node, "shop/hangs")
        assert "most requests to shop/errors fail" in node.zlayer("top", "--once").stdout
        for name in modes:
            set_mode(node, f"shop/{name}", "ok")
        node.zlayer("scale", "shop/login", "1")
        watch.expect_solved(*table)
    assert "no problems" in node.zlayer("status").stdout
    node.stop_server()
    node.start()
    assert table.keys() <= watch.listed("solved").keys()


def test_crashes_jobs_and_a_failed_deploy(watch: ProblemWatch) -> None:
    node = watch.node
    leaking = app("leak", resources={"memory": "64Mi"})
    node.deploy(deployment("leak", web=leaking))
    node.deploy(deployment("loop", web=shell("[ -e /data/broken ] && exit 3; exec sleep 9999", **DATA)))
    node.deploy(deployment("undone", web=shell("exec sleep 9999")))
    node.deploy(deployment("jobs", hangs=cron("sleep 9999"), fails=cron("exit 1")))
    broken = node.data / "volumes/loop/data/broken"
    broken.touch()
    os.kill(node.replicas("loop/web")[0]["pid"], signal.SIGKILL)
    node.deploy(deployment("undone", web=shell("exit 3", update={"min_healthy_time": "3s"})), check=False)
    for restarts in range(1, 4):
        set_mode(node, "leak/web", "leak")
        node.wait(
            lambda n=restarts: [(one["restarts"], one["is_ready"]) for one in node.replicas("leak/web")] == [(n, True)],
            "a restart",
        )
    table = {
        "restarts/leak/web": "error",  # killed for lack of memory, and ready in between
        "job/jobs/hangs": "error",
        "job/jobs/fails": "error",
        "deploy/undone": "error",  # rolled back
        "service/loop/web": "error",  # a crash loop
    }
    watch.expect(table)
    assert "out of memory" in watch.listed()["restarts/leak/web"]["cause"]
    assert "has not succeeded" in why(node, "jobs/hangs")
    broken.unlink()
    node.zlayer("restart", "loop/web")
    node.deploy(deployment("leak", web=leaking | {"resources": {"memory": "128Mi"}}))
    node.deploy(deployment("undone", web=shell("exec sleep 8888")))
    node.deploy(deployment("jobs", hangs=cron("true"), fails=cron("true")))
    node.zlayer(*watch.listed()["job/jobs/hangs"]["command"].split()[1:])
    watch.expect_solved(*table)


def add_certificate(node: Instance, name: str, left_s: float) -> None:
    """Add a certificate of 90 days for NAME.test."""
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}.test")
    end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=left_s)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, end - datetime.timedelta(days=90), end)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(f"{name}.test")]), critical=False)
    pem = serialization.Encoding.PEM
    (node.base / "cert").write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem))
    (node.base / "key").write_bytes(
        key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )
    node.zlayer("certificate", "add", name, "--cert", str(node.base / "cert"), "--key", str(node.base / "key"))


def test_certificates(instance: Instance) -> None:
    prepare(instance)
    instance.extra += ["--https-port", "8443", "--acme-agree-terms", "--acme-directory", "https://127.0.0.1:9/dir"]
    instance.start()

    def site(**more: Any) -> str:
        return deployment(
            "shop", web=service("web:v1", endpoints=endpoint(protocol="https", host="www.example.com", **more))
        )

    with watching(instance) as watch:
        instance.deploy(site())
        add_certificate(instance, "soon", 5 * 86400)
        add_certificate(instance, "over", 10)
        table = {"certificate/www.example.com": "error", "certificate/soon": "warning", "certificate/over": "error"}
        watch.expect(table)
        for name in ("soon", "over"):
            add_certificate(instance, name, 80 * 86400)
        instance.zlayer("down", "shop")
        watch.expect_solved(*table)


def test_the_machine(watch: ProblemWatch) -> None:
    node = watch.node
    node.deploy(deployment("shop", web=service("web:v1")))
    node.inside("nft", UFW)
    (node.config / "config.yaml").write_text("log_level: [")
    os.kill(node.server_pid(), signal.SIGHUP)
    watch.expect({"check/node-1/public ports": "error", "check/node-1/settings": "warning"})
    assert watch.listed()["check/node-1/public ports"]["command"] == "ufw allow 8080/tcp"
    assert "drops visitors of port 8080/tcp" in why(node, "http://localhost:8080/")
    node.inside("nft", "add rule ip filter ufw-user-input tcp dport 8080 accept")
    (node.config / "config.yaml").unlink()
    os.kill(node.server_pid(), signal.SIGHUP)
    watch.expect_solved("check/node-1/public ports", "check/node-1/settings")

    watch.cut_power()
    with node.space.socket() as other_program:
        other_program.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        other_program.bind(("0.0.0.0", 8080))
        other_program.listen()
        node.start()
        node.wait(lambda: "cannot listen" in watch.listed().get("service/shop/web", {}).get("cause", ""), "the cause")
        watch.expect({"service/shop/web": "error"})
    watch.expect_solved("service/shop/web")


def test_a_hanging_proxy_is_replaced_and_reported(watch: ProblemWatch) -> None:
    node = watch.node
    node.deploy(deployment("shop", web=service("web:v1")))
    worker = node.dataplane_pid("worker")
    os.kill(worker, signal.SIGSTOP)
    try:
        node.wait(lambda: node.try_get("/") == 200, "another worker", 60)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(worker, signal.SIGCONT)

    def is_reported() -> bool:
        events = json.loads(node.api("GET", "/api/v1/events").body)
        has_event = any(one["kind"].startswith("dataplane") and one["level"] != "info" for one in events)
        return has_event or "check/node-1/proxy" in watch.sent()

    node.wait(is_reported, "an event or a message")
    node.wait(lambda: not watch.listed(), "no problem")


def test_backups(instance: Instance) -> None:
    retries = "import zlayer.data.backups.data_core as core; core.QUICK_RETRY_S = 1.0"
    prepare(instance, QUICK + retries)
    instance.start()
    bare = shell("exec sleep 9999", volumes=DATA["volumes"])
    with watching(instance) as watch:
        instance.deploy(deployment("bare", db=bare))
        instance.deploy(deployment("planned", db=bare | {"backup": {"proof": {"every": "never"}}}))
        watch.expect({"no-backup/bare/db": "warning", "backup/planned/db": "warning"})  # there is no target
        target = instance.base / "target"
        instance.add_target("disk", str(target))
        instance.deploy(deployment("bare", db=bare | DATA))
        watch.expect_solved("no-backup/bare/db", "backup/planned/db")

        instance.zlayer("backup", "create", "bare/db")
        target.rename(instance.base / "away")
        assert instance.zlayer("backup", "create", "bare/db", check=False).returncode == 1
        watch.expect({"backup/bare/db": "warning", "target/disk": "warning"})
        (instance.base / "away").rename(target)
        instance.zlayer("backup", "create", "bare/db")
        watch.expect_solved("backup/bare/db", "target/disk")


@pytest.fixture
def small(instance: Instance) -> Iterator[ProblemWatch]:
    """A node with one site, whose data folder is a disk of 200 MiB and 4,000 inodes."""
    instance.data.mkdir()
    instance.inside("mount", "-t", "tmpfs", "-o", "size=200m,nr_inodes=4000", "small", str(instance.data))
    prepare(instance)
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    with watching(instance) as made:
        yield made


def test_a_disk_that_runs_full(small: ProblemWatch) -> None:
    node, filler = small.node, f"{small.node.data}/filler"
    used = int(node.inside("df", "--output=used", "-k", str(node.data)).split()[1])
    node.inside("fallocate", "-l", f"{200 * 1024 * 93 // 100 - used}K", filler)
    small.expect({"disk/node-1": "warning"})
    assert node.zlayer("status").returncode == 0
    node.inside("rm", filler)
    small.expect_solved("disk/node-1")

    fill = f"dd if=/dev/zero bs=4k >>{filler} 2>/dev/null; true"
    node.inside("sh", "-c", fill)
    small.expect({"disk/node-1": "error"})
    assert "the disk of node-1 is full" in why(node, "shop/web")
    node.inside("rm", filler)
    small.expect_solved("disk/node-1")

    small.cut_power(keeps=node.data)
    node.inside("sh", "-c", fill)
    node.start(ready=False)
    node.wait(node.api_checks, "the API")
    small.expect({"disk/node-1": "error"})
    node.inside("rm", filler)
    small.expect_solved("disk/node-1")


def test_inodes_and_a_volume_that_run_out(small: ProblemWatch) -> None:
    node, files = small.node, f"{small.node.data}/files"
    volumes = [{"name": "data", "target": "/data", "size": "8Mi"}]
    node.deploy(deployment("lab", db=shell("exec sleep 9999", **DATA | {"volumes": volumes})))
    node.zlayer("exec", "lab/db", "--", "sh", "-c", "dd if=/dev/zero of=/data/big bs=64k; true")
    small.expect({"volume/lab/db": "error"})
    node.zlayer("exec", "lab/db", "--", "rm", "/data/big")
    small.expect_solved("volume/lab/db")

    free = int(node.inside("df", "--output=iavail", str(node.data)).split()[1])
    node.inside("sh", "-c", f"mkdir {files} && cd {files} && seq {free - 20} | xargs touch")
    small.expect({"disk/node-1": "error"})
    assert "inodes" in small.listed()["disk/node-1"]["summary"]
    node.inside("rm", "-r", files)
    small.expect_solved("disk/node-1")


def test_ordinary_life_is_no_problem(watch: ProblemWatch) -> None:
    """The last step breaks a service: once that is reported, all earlier steps have had the time to be."""
    node = watch.node
    asleep = {"mode": "adaptive", "min": 0, "max": 1, "idle": "2s"}

    def shop(version: str) -> str:
        env = {"VERSION": version}
        return deployment(
            "shop",
            web=app("web", env=env),
            db=app("db", env=env, **DATA),
            closed=app("closed"),
            sleeper=app("sleeper", scale=asleep),
            polled=app("polled"),
            scanned=app("scanned"),
            quiet=app("quiet"),
            last=app("last"),
        )

    node.deploy(shop("1"))
    node.add_target("disk", str(node.base / "target"))
    node.zlayer("maintenance", "on", "shop/closed")
    with visitors(node, "web/", "db/", "closed/", "polled/poll", "scanned/wp-login.php", "last/"):
        assert node.ask("/bug", host="quiet.test").status == 500
        node.deploy(shop("2"))
        node.zlayer("backup", "create", "shop/db")
        node.wait(lambda: node.replicas("shop/sleeper")[0]["is_asleep"], "the sleep")
        assert node.ask(host="sleeper.test").status == 200
        set_mode(node, "shop/last", "hang")
        watch.expect({"requests/shop/last": "error"})
    assert {*watch.sent(), *watch.listed(), *watch.listed("solved")} == {"requests/shop/last"}
    ever = watch.prometheus.query("max_over_time(zlayer_problem[1h])")
    assert [(one["metric"]["kind"], one["metric"]["subject"]) for one in ever] == [("requests", "shop/last")]


def test_an_outage_is_sent_within_three_minutes(instance: Instance) -> None:
    """With the default times, also those of the health check."""
    prepare(instance, "")
    instance.start()
    checked = app("checked", health={"check": CHECK})
    instance.deploy(deployment("shop", errors=app("errors"), hangs=app("hangs"), checked=checked))
    with watching(instance) as watch, visitors(instance, "errors/", "hangs/"):
        for name, mode in {"errors": "fail", "hangs": "hang", "checked": "hang"}.items():
            set_mode(instance, f"shop/{name}", mode)
        broken_at = time.time()
        instance.wait(lambda: len(watch.sent()) == 3, "three problems", 80)
    assert watch.sent().keys() == {"requests/shop/errors", "requests/shop/hangs", "service/shop/checked"}
    assert watch.hook.messages[-1]["at"] - broken_at < 180
