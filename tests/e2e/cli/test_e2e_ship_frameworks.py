"""Rails and Laravel move by the guide, and what the newest scaffolders write is shipped."""

import base64
import os
import re
import shlex
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest
from apps.images.bases import write_frameworks
from apps.images.layers import Layer, build, unpack
from rig.cli.app_server import AppServer, app_server
from rig.cli.heroku_apps import write_laravel, write_rails
from rig.cli.source_apps import write_app
from rig.instance import ROOT

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]

OLD_KEY = "base64:" + base64.b64encode(b"k" * 32).decode()
# The command that writes the folder `app`, and a text of its first page. Others fetch their templates from GitHub
SCAFFOLDERS = {
    "vite": ("npm create -y vite@latest app -- --template react --no-interactive", "<script"),
    "next": ("npm create -y next-app@latest app -- --yes --empty --skip-install --disable-git --no-tailwind", "Hello"),
    "nest": ("npx -y @nestjs/cli@latest new app --skip-install --skip-git --package-manager npm", "Hello World"),
}


@pytest.fixture(scope="module")
def server() -> Iterator[AppServer]:
    with app_server() as made:
        yield made


@pytest.mark.parametrize(
    ("name", "write", "key", "uploads"),
    [
        ("rails", write_rails, "SECRET_KEY_BASE", "/rails/storage"),
        ("laravel", write_laravel, "APP_KEY", "/var/www/html/storage/app"),
    ],
)
def test_the_guide_moves_an_app_with_its_own_dockerfile(
    server: AppServer, tmp_path: Path, name: str, write, key: str, uploads: str
) -> None:
    write_frameworks(server.node.base / "hub")
    server.add_images("postgres:17", "redis:7")
    folder, url = write(tmp_path / name), f"https://{name}.example.com"
    dump = "create table bills (name text);\ninsert into bills values ('old');\n"
    write_app(tmp_path, {"old.secrets": f"{name}.{key}={OLD_KEY}\n", "old.dump": dump, "old-uploads/old": "billed"})
    guide = (ROOT / "docs/from-heroku.md").read_text().replace("shop", name).replace("/app/uploads", uploads)
    lines = "".join(map(textwrap.dedent, re.findall(r"(?s)```sh\n(.*?) *```", guide))).splitlines()
    for line in lines:
        if "invoices" not in line or name == "laravel":  # the Rails app has no cron
            server.type_at_terminal(folder, *shlex.split(line.replace("invoices", "scheduler"))[1:], answers="y\ny\n")
    assert server.curl(url) == OLD_KEY
    server.curl(f"{url}/orders/tea", "-XPOST")
    server.node.wait(lambda: "tea" in server.curl(f"{url}/bills"), "the worker to bill the order", 60)

    (folder / "README.md").write_text("a change")
    server.type(folder, "ship")
    assert [server.curl(f"{url}/{path}") for path in ("bills", "receipts")] == ["old,tea"] * 2
    (folder / "zlayer.yaml").unlink()  # as in a fresh checkout
    server.type(folder, "ship", "--yes", "--host", f"{name}.example.com")
    assert [server.curl(f"{url}/{path}") for path in ("", "bills", "receipts")] == [OLD_KEY, "old,tea", "old,tea"]
    if name == "laravel":
        listing = ("exec", "laravel/web", "--", "ls", "-A", uploads)
        server.node.wait(lambda: ".scheduled" in server.type(folder, *listing), "a scheduled task", 130)
    server.type(folder, "down", name, "--yes")


@pytest.mark.parametrize("name", SCAFFOLDERS)
def test_a_new_project_of_the_newest_scaffolder_is_shipped(server: AppServer, tmp_path: Path, name: str) -> None:
    command, text = SCAFFOLDERS[name]
    server.add_images("node:24-slim")
    unpack(build(Layer("node", conda=("nodejs=24",))), tmp_path / "tools")
    env = os.environ | {"PATH": f"{tmp_path}/tools/usr/local/bin:{os.environ['PATH']}", "CI": "1"}
    env |= {"NEXT_TELEMETRY_DISABLED": "1"}
    subprocess.run(shlex.split(command), cwd=tmp_path, env=env, stdin=subprocess.DEVNULL, check=True, timeout=600)
    folder = (tmp_path / "app").rename(tmp_path / name)
    assert "the rules are for" not in server.type(folder, "ship", "--host", f"{name}.example.com")
    assert text in server.curl(f"https://{name}.example.com")
    server.type(folder, "down", name)
