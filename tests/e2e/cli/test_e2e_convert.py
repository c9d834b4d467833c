"""Compose projects work after `zlayer convert` and `zlayer deploy`."""

from pathlib import Path

import pytest
from rig.instance import Instance

pytestmark = pytest.mark.root

REGISTRY = "127.0.0.1:3675/zlayer"

ORDERS = f"""\
name: orders
x-database: &database
  DATABASE_HOST: shop_database
  DATABASE_PASSWORD: ${{DB_PASSWORD}}
services:
  api:
    image: {REGISTRY}/api:v1
    ports: ["3001:3000"]
    environment: *database
    depends_on:
      shop_database: {{condition: service_healthy}}
      prepare: {{condition: service_completed_successfully}}
  shop_database:
    image: {REGISTRY}/database:v1
    environment: *database
    volumes: ["data:/data"]
    healthcheck:
      test: [CMD, python3, -c, "import socket; socket.create_connection(('127.0.0.1', 5432))"]
      interval: 1s
  prepare:
    image: {REGISTRY}/worker:v1
    environment: *database
    restart: "no"
    depends_on: {{shop_database: {{condition: service_healthy}}}}
volumes: {{data: }}
"""

PAGES = f"""\
services:
  web:
    image: {REGISTRY}/web:v1
    container_name: pages
    restart: unless-stopped
    ports: ["8081:8080"]
    volumes: ["./hello.txt:/www/hello.txt:ro"]
"""

GREETER = f"""\
services:
  greeter:
    image: {REGISTRY}/echo:v1
    env_file: [greeter.env]
    environment: [TONE=quiet]
    ports: ["8082:8080"]
"""

LOUDER = "services: {greeter: {environment: {TONE: loud}, deploy: {replicas: 2}}}\n"


ADMIN = f"""\
services:
  traefik:
    image: traefik:v3
    ports: ["80:80"]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
  web:
    image: {REGISTRY}/web:v1
    labels:
      traefik.http.routers.web.rule: Host(`web.example.com`)
      traefik.http.routers.web.middlewares: login
      traefik.http.middlewares.login.basicauth.users: bob:$$apr1$$abcdefgh$$h9FWgUz3n9YxylKLlR5SQ/
      traefik.http.services.web.loadbalancer.server.port: "8080"
"""


def convert(node: Instance, folder: Path, *names: str) -> str:
    """Convert the compose files of a folder and start to deploy the result; return its name."""
    output = folder.with_suffix(".yaml")
    node.zlayer("convert", *(str(folder / name) for name in names), "-o", str(output))
    node.zlayer("deploy", str(output), "--detach")
    return folder.name


@pytest.mark.smoke
def test_three_projects_run(shared: Instance, tmp_path: Path) -> None:
    files = {
        "orders/compose.yaml": ORDERS,
        "orders/.env": "DB_PASSWORD='of $orders'\n",
        "pages/compose.yaml": PAGES,
        "pages/hello.txt": "hello from compose\n",
        "greeter/compose.yaml": GREETER,
        "greeter/compose.override.yaml": LOUDER,
        "greeter/greeter.env": "NAME=compose\nTONE=none\n",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    made = {
        convert(shared, tmp_path / "orders", "compose.yaml"),
        convert(shared, tmp_path / "pages", "compose.yaml"),
        convert(shared, tmp_path / "greeter", "compose.yaml", "compose.override.yaml"),
    }
    shared.wait(
        lambda: {one["name"] for one in shared.json("get", "deployments") if one["status"] == "ready"} >= made,
        "all three to be ready",
        60,
    )
    # the database accepts the password and has the tables
    assert shared.get("/api/orders", port=3001) == (200, b"[]\n")
    assert shared.get("/hello.txt", port=8081) == (200, b"hello from compose\n")
    assert [shared.get(f"/env?name={name}", port=8082)[1] for name in ("NAME", "TONE")] == [b"compose\n", b"loud\n"]
    assert len(shared.replicas("greeter/greeter")) == 2


def test_a_login_is_kept_and_the_deploy_needs_its_passwords(shared: Instance, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(f"name: panel\n{ADMIN}")
    file = tmp_path / "panel.yaml"
    steps = shared.zlayer("convert", str(tmp_path / "compose.yaml"), "-o", str(file)).stderr
    assert "zlayer secret set panel-login --from-file - --grant panel  # lines of user:password for bob" in steps
    refused = shared.zlayer("deploy", str(file), check=False)
    assert refused.returncode != 0
    assert "there is no secret panel-login" in refused.stderr
    shared.zlayer("secret", "set", "panel-login", "--from-file", "-", "--grant", "panel", piped="bob:secret\n")
    shared.deploy(file.read_text())
    assert shared.ask("/version", host="web.example.com").status == 401
    assert shared.ask("/version", host="web.example.com", login="bob:secret").body == b"v1\n"
