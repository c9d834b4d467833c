"""The OpenAPI document is complete: every route of the application, every reference, every error."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from rig.control.control_plane import serving

from zlayer.api.app import DOCUMENT

PAGE = Path(__file__).parents[3] / "docs" / "api.md"


@pytest.fixture(scope="module")
def document() -> dict[str, Any]:
    """The document as the server renders it, without a server."""
    found: dict[str, Any] = json.loads(DOCUMENT.render())
    return found


def operations(document: dict[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield method, path and operation of each route."""
    for path, item in document["paths"].items():
        for method, operation in item.items():
            yield method.upper(), path, operation


def references(node: Any) -> Iterator[str]:
    """Yield every $ref below a node."""
    if isinstance(node, dict):
        for key, value in node.items():
            if key == "$ref":
                yield value
            else:
                yield from references(value)
    elif isinstance(node, list):
        for value in node:
            yield from references(value)


async def test_the_server_sends_an_openapi_3_1_document(tmp_path: Path) -> None:
    async with serving(tmp_path, controllers=False) as api:
        answer = await api.get("/api-docs/openapi.json")
        assert answer.headers["content-type"] == "application/vnd.oai.openapi+json"
        assert (answer.json["openapi"], answer.json["info"]["title"]) == ("3.1.0", "ZLayer API")


def test_the_document_describes_every_route(document: dict[str, Any]) -> None:
    assert {f"{method} {path}" for method, path, _ in operations(document)} == {
        "GET /livez",
        "POST /auth/token",
        "GET /api/v1/auth/verify",
        "GET /api/v1/access/invitations",
        "POST /api/v1/access/invitations",
        "POST /api/v1/access/tokens",
        "GET /api/v1/access/tokens",
        "POST /api/v1/access/revoke",
        "POST /api/v1/access/rotate",
        "GET /api/v1/access/keys",
        "GET /api/v1/access/log",
        "GET /api/v1/access/trust",
        "POST /api/v1/access/trust",
        "DELETE /api/v1/access/trust/{rule}",
        "GET /api/v1/access/providers",
        "PUT /api/v1/access/providers/{name}",
        "DELETE /api/v1/access/providers/{name}",
        "GET /api/v1/access/grants",
        "POST /api/v1/access/grants",
        "DELETE /api/v1/access/grants/{grant_id}",
        "GET /auth/sign-in",
        "POST /auth/sign-in",
        "POST /auth/sign-out",
        "GET /api/v1/images/platforms",
        "GET /api/v1/proxy/history",
        "GET /api/v1/history",
        "GET /api/v1/deployments/{name}/history",
        "POST /api/v1/access/keys",
        "DELETE /api/v1/access/keys/{key}",
        "GET /api/v1/cluster",
        "POST /api/v1/cluster/move-leader",
        "POST /api/v1/cluster/rotate-ca",
        "GET /api/v1/nodes",
        "GET /api/v1/nodes/{node}",
        "POST /api/v1/nodes/{node}/cordon",
        "POST /api/v1/nodes/{node}/drain",
        "POST /api/v1/nodes/{node}/undrain",
        "POST /api/v1/nodes/{node}/labels",
        "POST /api/v1/nodes/{node}/lost",
        "DELETE /api/v1/nodes/{node}",
        "GET /api/v1/tokens",
        "POST /api/v1/tokens",
        "DELETE /api/v1/tokens/{token}",
        "POST /api/v1/plan",
        "GET /api/v1/jobs",
        "GET /api/v1/jobs/{name}",
        "POST /api/v1/jobs/{name}/trigger",
        "GET /api/v1/jobs/{name}/executions",
        "GET /api/v1/jobs/{name}/status",
        "POST /api/v1/jobs/{name}/cancel",
        "GET /api/v1/cron",
        "GET /api/v1/cron/{name}",
        "POST /api/v1/cron/{name}/trigger",
        "PUT /api/v1/cron/{name}/enable",
        "PUT /api/v1/cron/{name}/disable",
        "GET /api/v1/deployments/{name}/revisions",
        "GET /api/v1/deployments/{name}/undo",
        "POST /api/v1/deployments/{name}/undo",
        "GET /api/v1/deployments/{deployment}/services/{service}/variables",
        "POST /api/v1/deployments/{name}/pause",
        "POST /api/v1/deployments/{name}/resume",
        "POST /api/v1/deployments/{name}/promote",
        "GET /api/v1/deployments/{deployment}/services/{service}/files",
        "PUT /api/v1/deployments/{deployment}/services/{service}/files",
        "GET /api/v1/deployments/{deployment}/services/{service}/replicas",
        "GET /api/v1/deployments/{deployment}/services/{service}/ports",
        "GET /health/live",
        "GET /readyz",
        "GET /health/ready",
        "GET /healthz",
        "GET /metrics",
        "GET /api/v1/node",
        "GET /api/v1/node/history",
        "POST /api/v1/node/drain",
        "POST /api/v1/node/undrain",
        "POST /api/v1/node/labels",
        "GET /api/v1/proxy/status",
        "POST /api/v1/proxy/upgrade",
        "GET /api/v1/proxy/top",
        "GET /api/v1/proxy/requests",
        "GET /api/v1/certificates",
        "POST /api/v1/certificates",
        "GET /api/v1/certificates/ca",
        "POST /api/v1/certificates/ca/rotate",
        "GET /api/v1/certificates/{name}",
        "DELETE /api/v1/certificates/{name}",
        "POST /api/v1/certificates/{name}/renew",
        "POST /api/v1/certificates/{name}/revoke",
        "GET /api/v1/keys",
        "POST /api/v1/keys/rotate",
        "POST /api/v1/keys/reset",
        "GET /api/v1/secrets",
        "GET /api/v1/deployments/{name}/variables",
        "POST /api/v1/deployments/{name}/variables",
        "GET /api/v1/dns/hosts",
        "POST /api/v1/dns/hosts/{host}/adopt",
        "GET /api/v1/dns/providers/{provider}",
        "POST /api/v1/dns/{domain}/check",
        "GET /api/v1/notices/targets",
        "PUT /api/v1/notices/targets/{name}",
        "DELETE /api/v1/notices/targets/{name}",
        "POST /api/v1/notices/targets/{name}/test",
        "PUT /api/v1/secrets/{name}",
        "DELETE /api/v1/secrets/{name}",
        "GET /api/v1/settings",
        "GET /api/v1/deployments/{name}/update-backup",
        "GET /api/v1/deployments/{name}/way-back",
        "GET /api/v1/repos",
        "POST /api/v1/repos",
        "POST /api/v1/repos/pasted",
        "GET /api/v1/repos/{repo}",
        "DELETE /api/v1/repos/{repo}",
        "POST /api/v1/repos/{repo}/disconnect",
        "GET /api/v1/repos/{repo}/files",
        "GET /api/v1/repos/{repo}/output",
        "POST /api/v1/repos/{repo}/runs",
        "POST /api/v1/repos/{repo}/runs/{run}/answer",
        "POST /api/v1/repos/{repo}/runs/{run}/cancel",
        "GET /api/v1/volumes",
        "GET /api/v1/volumes/moves",
        "GET /api/v1/standbys",
        "POST /api/v1/volumes/release",
        "GET /api/v1/backups",
        "POST /api/v1/backups",
        "GET /api/v1/backups/{name}",
        "POST /api/v1/backups/key",
        "POST /api/v1/node/confirm",
        "GET /api/v1/data-backups",
        "POST /api/v1/data-backups/{name}/refresh",
        "POST /api/v1/deployments/{name}/services/{service}/restore/prepare",
        "GET /api/v1/deployments/{deployment}/services/{service}/restore/choice",
        "POST /api/v1/recovery-plan",
        "POST /api/v1/backup-branches/{branch}/confirm",
        "GET /api/v1/backup-targets",
        "PUT /api/v1/backup-targets/{name}",
        "DELETE /api/v1/backup-targets/{name}",
        "GET /api/v1/deployments/{deployment}/services/{service}/backups",
        "POST /api/v1/deployments/{deployment}/services/{service}/backups",
        "DELETE /api/v1/deployments/{deployment}/services/{service}/backups",
        "POST /api/v1/deployments/{deployment}/services/{service}/backups/verify",
        "GET /api/v1/deployments/{deployment}/services/{service}/backups/continuous",
        "POST /api/v1/deployments/{deployment}/services/{service}/backups/changes",
        "POST /api/v1/deployments/{deployment}/services/{service}/restore",
        "POST /api/v1/deployments/{deployment}/services/{service}/restore/undo",
        "POST /api/v1/deployments/{deployment}/services/{service}/restore/table",
        "GET /api/v1/deployments/{deployment}/services/{service}/database",
        "POST /api/v1/deployments/{deployment}/services/{service}/database/login",
        "PUT /api/v1/deployments/{deployment}/services/{service}/database/dump",
        "GET /api/v1/deployments/{deployment}/services/{service}/backups/{backup}/file",
        "GET /api/v1/volumes/{deployment}/{volume}",
        "DELETE /api/v1/volumes/{deployment}/{volume}",
        "GET /api/v1/volumes/{deployment}/{volume}/copy",
        "PUT /api/v1/volumes/{deployment}/{volume}/copy",
        "DELETE /api/v1/volumes/{deployment}/{volume}/copy",
        "GET /api/v1/volumes/{deployment}/{volume}/move",
        "POST /api/v1/volumes/{deployment}/{volume}/move",
        "DELETE /api/v1/volumes/{deployment}/{volume}/move",
        "GET /api/v1/volumes/{deployment}/{volume}/archive",
        "PUT /api/v1/volumes/{deployment}/{volume}/archive",
        "GET /api/v1/names",
        "GET /api/v1/events",
        "GET /api/v1/why",
        "GET /api/v1/problems",
        "GET /api/v1/deployments",
        "POST /api/v1/deployments",
        "GET /api/v1/deployments/{name}",
        "DELETE /api/v1/deployments/{name}",
        "GET /api/v1/images",
        "GET /api/v1/images/inspect",
        "DELETE /api/v1/images",
        "POST /api/v1/images/prune",
        "POST /api/v1/images/verify",
        "POST /api/v1/images/pull",
        "POST /api/v1/images/pull/follow",
        "POST /api/v1/images/push",
        "POST /api/v1/images/import",
        "HEAD /api/v1/content/{digest}",
        "PUT /api/v1/content/{digest}",
        "POST /api/v1/layers/lookup",
        "GET /api/v1/layers/chunks",
        "PUT /api/v1/layers/{diff_id}",
        "PUT /api/v1/registries/{registry}/login",
        "DELETE /api/v1/registries/{registry}/login",
        "GET /api/v1/registries/secrets",
        "DELETE /api/v1/registries/secrets/{name}",
        "GET /api/v1/builds/builder",
        "PUT /api/v1/builds",
        "GET /api/v1/registries/tags",
        "GET /api/v1/registries/repositories",
        "GET /api/v1/registries/referrers",
        "DELETE /api/v1/registries/images",
        "GET /api/v1/deployments/{name}/status",
        "GET /api/v1/status",
        "GET /api/v1/deployments/{name}/spec",
        "GET /api/v1/deployments/{name}/origins",
        "GET /api/v1/deployments/{name}/mounted-volumes",
        "GET /api/v1/deployments/{name}/sent-files",
        "GET /api/v1/deployments/{name}/watch",
        "GET /api/v1/deployments/{name}/logs",
        "POST /api/v1/deployments/{name}/restart",
        "GET /api/v1/deployments/{deployment}/services",
        "GET /api/v1/deployments/{deployment}/services/{service}",
        "POST /api/v1/deployments/{deployment}/services/{service}/pause",
        "POST /api/v1/deployments/{deployment}/services/{service}/resume",
        "PUT /api/v1/deployments/{deployment}/services/{service}/maintenance",
        "DELETE /api/v1/deployments/{deployment}/services/{service}/maintenance",
        "POST /api/v1/deployments/{deployment}/services/{service}/cache/purge",
        "POST /api/v1/deployments/{deployment}/services/{service}/scale",
        "POST /api/v1/deployments/{deployment}/services/{service}/restart",
        "POST /api/v1/deployments/{deployment}/services/{service}/start",
        "POST /api/v1/deployments/{deployment}/services/{service}/freeze",
        "POST /api/v1/deployments/{deployment}/services/{service}/thaw",
        "POST /api/v1/deployments/{deployment}/services/{service}/checkpoint",
        "GET /api/v1/deployments/{deployment}/services/{service}/logs",
        "POST /api/v1/deployments/{deployment}/services/{service}/exec",
        "POST /api/v1/deployments/{deployment}/services/{service}/sessions",
        "POST /api/v1/deployments/{deployment}/services/{service}/forward",
        "POST /api/v1/deployments/{deployment}/services/{service}/attach",
        "POST /api/v1/sessions/{session}/input",
        "POST /api/v1/sessions/{session}/resize",
    }


def test_every_reference_can_be_resolved(document: dict[str, Any]) -> None:
    for reference in references(document):
        assert reference.rpartition("/")[2] in document["components"]["schemas"], reference


def test_every_operation_has_a_unique_id_and_a_summary(document: dict[str, Any]) -> None:
    found = [operation for _, _, operation in operations(document)]
    assert len({operation["operationId"] for operation in found}) == len(found)
    assert all(operation["summary"] and operation["description"] for operation in found)


def test_every_error_response_is_a_problem(document: dict[str, Any]) -> None:
    for method, path, operation in operations(document):
        errors = {status: answer for status, answer in operation["responses"].items() if int(status) >= 400}
        assert "500" in errors, (method, path)
        for status, answer in errors.items():
            if path in ("/readyz", "/health/ready", "/healthz") and status == "503":
                continue  # these responses list the failed `checks`
            ((kind, content),) = answer["content"].items()
            assert kind == "application/problem+json", (method, path, status)
            assert content["schema"]["$ref"].endswith("/Problem")


def test_every_path_parameter_is_declared(document: dict[str, Any]) -> None:
    for method, path, operation in operations(document):
        declared = {parameter["name"] for parameter in operation.get("parameters", []) if parameter["in"] == "path"}
        assert declared == set(re.findall(r"{(\w+)}", path)), (method, path)


def test_request_bodies_refuse_unknown_fields(document: dict[str, Any]) -> None:
    schemas, seen = document["components"]["schemas"], set()
    for method, path, operation in operations(document):
        body = operation.get("requestBody", {}).get("content", {}).get("application/json")
        if body is not None:
            (reference, *_) = references(body)
            name = reference.rpartition("/")[2]
            assert schemas[name]["additionalProperties"] is False, (method, path, name)
            seen.add(name)
    assert len(seen) > 20


def test_docs_api_md_shows_every_route(document: dict[str, Any]) -> None:
    text = PAGE.read_text()
    for method, path, _ in operations(document):
        assert f"{method} {path}" in text, f"docs/api.md says nothing of {method} {path}"


def test_every_route_requires_a_token_unless_declared_public(document: dict[str, Any]) -> None:
    scheme = document["components"]["securitySchemes"]["bearer_auth"]
    assert (scheme["type"], scheme["scheme"]) == ("http", "bearer")
    assert document["security"] == [{"bearer_auth": []}]
    assert "security" not in document["paths"]["/api/v1/deployments"]["post"]
    free = {path for _, path, operation in operations(document) if operation.get("security") == []}
    assert free == {"/livez", "/health/live", "/readyz", "/health/ready", "/healthz", "/auth/token", "/auth/sign-in"}
