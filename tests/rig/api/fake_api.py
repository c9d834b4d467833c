"""A fake API on a unix socket, for tests of the command line's output.

`ANSWERS` contains data for every column and line of the output. `first_release_answers` returns the same as
the first release would, `later_release_answers` with words and fields that this release does not know.
"""

import socketserver
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, Literal, get_origin
from urllib.parse import unquote

import msgspec

from rig.api.api_views import deployment, job, member, node, observed_top, replica, service
from zlayer.model.api import (
    CertificateDetails,
    CertificateView,
    DeploymentSummary,
    EndpointView,
    KnownNames,
    LogUse,
    ReplicaDetails,
    ScaleView,
    SealingKeyView,
    ServiceSummary,
    SettingView,
    TargetView,
)
from zlayer.model.cluster_api import ClusterView, NodeDetails, ServerView, TokenView
from zlayer.model.decision import Decision
from zlayer.model.edge.dns_zones import DnsHostRecord
from zlayer.model.exits import ExitRecord
from zlayer.model.image_api import ImageView, PullSecretView, ReferrerView
from zlayer.model.job_api import CronDetails
from zlayer.model.machine import MachineUsage
from zlayer.model.plan import FieldChange, RevisionView
from zlayer.model.security.access import ApiKeyView, WriteEntry
from zlayer.model.security.secrets import SecretView
from zlayer.model.storage.backups import BackupView
from zlayer.model.storage.volumes import VolumeUse, VolumeView
from zlayer.model.why import WhyFact, WhyView

NOW = 1_790_000_000.0
HOUR, DAY = 3600.0, 86400.0

_AGES = {"created_at": NOW - 9 * DAY, "updated_at": NOW - 2 * DAY}


def _one(number: int, **more: Any) -> Any:
    defaults = {"started_at": NOW - 3 * DAY, "restarts": number, "address4": f"10.1.0.{number}", "is_ready": True}
    defaults |= {"cpu_millicores": 12 * number, "memory_bytes": number << 23, "memory_limit_bytes": 1 << 28}
    return replica(name=f"shop.web.{number}", replica=number, allocation=f"b{number}", **defaults | more)


_REPLICAS = (
    _one(1, cpu_pressure=1.5, container="c1", pid=101, address6="fd00::1"),
    _one(2, is_asleep=True),
    _one(3, is_ready=False, phase="pulling", message="layer 1 of 3", cpu_millicores=None, memory_bytes=None, node=""),
    _one(4, is_ready=False, is_frozen=True, memory_limit_bytes=None),
    _one(5, is_ready=False, is_draining=True),
    _one(6, is_ready=False, health="unhealthy", exit_reason="killed", exited_at=NOW - 2 * HOUR, isolated="iso-1"),
)
_ENDPOINTS = (
    EndpointView(
        name="http", protocol="http", port=80, expose="public", url="https://shop.example/", address="10.2.0.1:80"
    ),
    EndpointView(name="mail", protocol="tcp", port=25, expose="public", public_address="192.0.2.1:25"),
    EndpointView(name="db", protocol="tcp", port=5432, expose="internal", address="10.2.0.1:5432"),
)
_SCALE = ScaleView(
    mode="adaptive",
    by="demand",
    reason="many ask",
    at=NOW - 6 * 60,
    min=1,
    max=9,
    targets=(TargetView(name="cpu", target=70, measured=33.5), TargetView(name="rps", target=100)),
    held_until=NOW - 60,
)
_WEB = service(
    "degraded",
    desired_replicas=6,
    revision=1,
    message="3 is not there yet",
    image="nginx:1",
    endpoints=_ENDPOINTS,
    instances=_REPLICAS,
    scale=_SCALE,
    held="a canary",
    awaits_decision=True,
)
_LOAD = service(name="load", rtype="job", replicas=0, desired_replicas=0, image="loader:2")
_SHOP = deployment(
    "degraded", _WEB, _LOAD, message="web is unwell", rolled_back_from=2, restores=1, rolled_back_because="ill", **_AGES
)
_BLOG = deployment("ready", service(deployment="blog", image="blog:1", is_asleep=True), name="blog", **_AGES)
_CERTIFICATES = [
    CertificateView(
        name="shop.example",
        source="acme",
        state="ok",
        endpoints=("shop/web/http",),
        not_before=NOW - DAY,
        not_after=NOW + 60 * DAY,
    ),
    CertificateView(name="blog.example", source="", state="missing", message="put it in", endpoints=("blog/web/http",)),
]
_EVENTS = [
    Decision(at=NOW - 100, kind="placed", deployment="shop", service="web", replica=2, message="most room is there"),
    Decision(at=NOW - 50, kind="rolled-back", deployment="shop", message="größer als erlaubt", level="error"),
]
_VOLUMES = [
    VolumeView(name="shop/data", node="node-1", users=("shop.db.1",), use=VolumeUse(folder="/v", used_bytes=3 << 20)),
    VolumeView(name="shop/old", node="", services=("db",), problem="its node is gone"),
]

USAGE = MachineUsage(cpu_millicores=340, memory_bytes=700 << 20, disk_bytes=12 << 30, disk_total_bytes=40 << 30)

ANSWERS: Mapping[str, Any] = {
    "/api/v1/node": node(
        started_at=NOW - 4 * DAY, labels={"disk": "ssd"}, backup_at=NOW - 2 * HOUR, backup_place="a:/b"
    ),
    "/api/v1/nodes": [
        member(is_leader=True, labels={"zone": "a", "disk": "ssd"}, usage=USAGE),
        member(name="node-2", role="worker", state="lost", is_drained=True, service="shop/web", message="is silent"),
    ],
    "/api/v1/nodes/node-1": NodeDetails(
        node=member(usage=USAGE),
        started_at=NOW - 4 * DAY,
        container_range="10.1.0.0/24",
        addresses=("192.0.2.1:51420",),
        replicas=("shop.web.1",),
        volumes=("shop/data",),
        problems=("port 80 is taken",),
    ),
    "/api/v1/deployments": [
        DeploymentSummary(name="blog", status="ready", service_count=1, created_at=NOW - 9 * DAY, revision=1),
        DeploymentSummary(name="shop", status="degraded", service_count=2, created_at=NOW - 9 * DAY, revision=1),
    ],
    "/api/v1/status": [_BLOG, _SHOP],
    "/api/v1/deployments/blog/status": _BLOG,
    "/api/v1/deployments/shop/status": _SHOP,
    "/api/v1/deployments/shop/spec": {"services": {"web": {"env": {"A": "b", "PASSWORD": "x"}}, "load": {}}},
    "/api/v1/deployments/shop/revisions": [
        RevisionView(
            revision=2,
            created_at=NOW - DAY,
            by="ann",
            why="deployed",
            is_current=True,
            is_good=True,
            fields=(
                FieldChange(field="services.web.image.name", kind="change", before="a", after="b"),
                FieldChange(field="services.new", kind="add"),
                FieldChange(field="services.new.image", kind="add", after="c"),
                FieldChange(field="services.old", kind="remove"),
            ),
        ),
        RevisionView(revision=1, created_at=NOW - 9 * DAY),
    ],
    "/api/v1/deployments/blog/services": [],
    "/api/v1/deployments/shop/services": [
        ServiceSummary(
            name="web", deployment="shop", status="ready", replicas=1, desired_replicas=2, labels={"b": "1", "a": "2"}
        )
    ],
    "/api/v1/deployments/shop/services/web": _WEB,
    "/api/v1/deployments/shop/services/load/replicas": [],
    "/api/v1/deployments/shop/services/web/replicas": [
        ReplicaDetails(
            name="shop.web.1",
            allocation="b1",
            image_digest="sha256:ab",
            exit=ExitRecord(code=1, at=NOW - 2 * HOUR, reason="exited with 1"),
            last_exit=ExitRecord(at=NOW - 3 * HOUR, reason="never started"),
            processes=5,
            max_processes=100,
            forks_refused=3,
            log=LogUse(size_bytes=5000, max_bytes=1 << 20, is_cut=True),
        )
    ],
    "/api/v1/certificates": _CERTIFICATES,
    "/api/v1/certificates/shop.example": CertificateDetails(certificate=_CERTIFICATES[0], fingerprint="FF:01"),
    "/api/v1/jobs": [job("shop.load", "failed", "exited with code 1"), job("shop.never")],
    "/api/v1/jobs/shop.load/executions": [job("shop.load", "failed", "exited with code 1").last_run],
    "/api/v1/cron": [
        CronDetails(
            name="shop.tidy",
            schedule="@daily",
            timezone="UTC",
            enabled=True,
            last_run=NOW - DAY,
            next_run=NOW + 5 * HOUR,
        ),
        CronDetails(name="shop.off", schedule="* * * * *", timezone="UTC", enabled=False, last_status="failed"),
    ],
    "/api/v1/events": _EVENTS,
    "/api/v1/why": WhyView(
        target="shop/web",
        state="wrong",
        cause="its image is not there",
        fix="zlayer images tags shop",
        facts=(
            WhyFact(name="declared", state="ok", text="revision 1"),
            WhyFact(name="start", state="wrong", text="no"),
        ),
        decisions=tuple(_EVENTS),
        log_of="shop.web.1",
        log=("2026-09-21T14:13:20Z first", "2026-09-21T14:13:20Z last line"),
    ),
    "/api/v1/volumes": _VOLUMES,
    "/api/v1/volumes/shop/data": _VOLUMES[0],
    "/api/v1/backups": [
        BackupView(name="a.zlbackup", path="/b/a", size_bytes=12345, made_at=NOW - DAY, revision=7, version="0.1.0"),
        BackupView(name="b.zlbackup", path="/b/b", size_bytes=0, problem="is cut off"),
    ],
    "/api/v1/secrets": [
        SecretView(name="db", version=2, may_use=("shop",), used_by=("shop/web",), made_at=NOW, changed_at=NOW - DAY),
        SecretView(name="key", version=1, may_use=("*",), used_by=(), made_at=NOW, changed_at=NOW - DAY, is_lost=True),
        SecretView(
            name="zlayer/dns/shop.example", version=1, may_use=(), used_by=(), made_at=NOW, changed_at=NOW - DAY
        ),
    ],
    "/api/v1/dns/hosts": [DnsHostRecord(host="shop.example", addresses=("192.0.2.1",))],
    "/api/v1/keys": [SealingKeyView(id="k1", made_at=NOW - DAY, is_current=True)],
    "/api/v1/access/keys": [
        ApiKeyView(id="5f", name="ci", roles=("reader",), deployments=(), made_at=NOW - DAY, expires_at=0.0)
    ],
    "/api/v1/access/log": [
        WriteEntry(
            at=NOW,
            action="scale",
            deployment="shop",
            caller="ann",
            origin="pid 5",
            status=200,
            request_id="r1",
            details={"service": "web"},
        )
    ],
    "/api/v1/tokens": [TokenView(id="t1", state="used", made_at=NOW - DAY, expires_at=NOW + DAY, used_by="node-2")],
    "/api/v1/images": [
        ImageView(
            name="nginx:1",
            digest=f"sha256:{'ab' * 32}",
            platform="linux/amd64",
            size_bytes=12 << 20,
            pulled_at=NOW,
            used_at=NOW - 9 * DAY,
            in_use=True,
        )
    ],
    "/api/v1/registries/secrets": [
        PullSecretView(name="hub", registry="registry.example", username="", made_at=NOW - DAY)
    ],
    "/api/v1/registries/referrers": [ReferrerView(digest="sha256:cd", artifact_type="signature", size_bytes=2 << 20)],
    "/api/v1/names": KnownNames(deployments=("blog", "shop"), nodes=("node-1",)),
    "/api/v1/cluster": ClusterView(
        store="etcd",
        may_fail=0,
        servers=(
            ServerView(name="node-1", id="a1", host="192.0.2.1", state="votes", decides=True, size_bytes=1 << 20),
            ServerView(name="", id="a2", host="", state="silent"),
        ),
        message="one is silent",
    ),
    "/api/v1/settings": [
        SettingView(name="http_port", value=80),
        SettingView(name="https_port", value=8443, origin="--https-port", after_restart=443),
        SettingView(name="trusted_proxies", value=("192.0.2.0/24",), origin="config.yaml:2"),
    ],
    "/api/v1/proxy/top": observed_top(5.0, 10),
}


def later_release_answers() -> dict[str, Any]:
    """Return each record with an unknown field, and an unknown word for each closed set of words."""

    def then(value: Any) -> Any:
        if isinstance(value, msgspec.Struct):
            found: dict[str, Any] = {"later": {"more": 1}}
            for one in msgspec.structs.fields(value):
                field_value = getattr(value, one.name)
                found[one.encode_name] = f"new-{field_value}" if get_origin(one.type) is Literal else then(field_value)
            return found
        return [*map(then, value)] if isinstance(value, list | tuple) else value

    return {path: then(value) for path, value in ANSWERS.items()}


@contextmanager
def answering(path: Path, answers: Mapping[str, Any]) -> Iterator[None]:
    """Serve these responses on the socket `path`."""

    class Told(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            place, _, query = self.path.partition("?")
            response = answers.get(unquote(place))
            is_list = (
                place.count("/") == 3
            )  # an unknown /api/v1/LIST is an unknown route, a longer path an unknown name
            unknown = {"type": f"urn:zlayer:problem:{'http-404' if is_list else 'not-found'}"}
            body = msgspec.json.encode([] if "after=" in query else unknown if response is None else response)
            self.send_response(404 if response is None else 200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def do_POST(self) -> None:
            self.rfile.read(int(self.headers["Content-Length"]))
            self.do_GET()

        def address_string(self) -> str:
            return "unix"

        def log_message(self, *words: object) -> None:
            """No access log."""

    with socketserver.UnixStreamServer(str(path), Told) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield
        finally:
            server.shutdown()
            thread.join()
