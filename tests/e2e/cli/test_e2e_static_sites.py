"""Static sites, from a folder and from an image."""

import random
import re
import shutil
from pathlib import Path

import pytest
from rig.cluster import cluster_of
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]

# Without the cache, which would keep hashed files, too
FILE = """\
version: v1
deployment: shop
services:
  web:
    static: {folder: dist, immutable: [/assets]}
    endpoints: [{name: web, protocol: http, expose: public, cache: false}]
    update: {min_healthy_time: 0s}
    placement: {nodes: [NODES]}
"""


def script_of(release: int) -> str:
    return f"/assets/app-{release}f9a1c07.js"


def build(project: Path, release: int, nodes: str = "") -> str:
    """Write a release and its deployment file; return the file's path."""
    shutil.rmtree(project / "dist", ignore_errors=True)
    (project / "dist/assets").mkdir(parents=True)
    (project / "dist/index.html").write_text(script_of(release))
    (project / f"dist{script_of(release)}").write_text(f"release {release}")
    (project / "shop.yaml").write_text(FILE.replace("NODES", nodes))
    return str(project / "shop.yaml")


def answering(node: Instance) -> list[int]:
    return [number for number in range(1, 6) if node.get(script_of(number)) == (200, f"release {number}".encode())]


@pytest.mark.smoke
def test_a_folder_is_shipped_without_a_builder(node: Instance, tmp_path: Path) -> None:
    build(tmp_path / "shop", 1)
    done = node.zlayer("ship", str(tmp_path / "shop/dist"))
    assert "warning" not in done.stderr
    assert node.get("/") == (200, script_of(1).encode())
    assert node.get("/assets/missing.js")[0] == 404
    assert [node.ask(script_of(1)).headers["cache-status"] for _ in range(2)][1] == "zlayer; hit"
    assert "unchanged shop revision 1" in node.zlayer("ship", str(tmp_path / "shop/dist")).stderr


@pytest.mark.long
def test_a_large_site_follows_the_rules_of_its_revision_and_sends_only_changes(node: Instance, tmp_path: Path) -> None:
    file, dist = Path(build(tmp_path, 1)), tmp_path / "dist"
    file.write_text(file.read_text().replace("dist,", "dist, include: /tags/.net,").replace(", cache: false", ""))
    (dist / "tags/.net").mkdir(parents=True)
    for number in range(300):
        (dist / f"tags/.net/{number}.html").write_bytes(random.Random(number).randbytes(8000))
    (dist / "_headers").write_text("/*\n  X-Frame-Options: DENY\n")
    for target in ("/first", "/second"):
        (dist / "_redirects").write_text(f"/old {target}\n")
        sent = node.zlayer("ship", str(file)).stderr
        assert node.ask("/old").headers["location"] == target
    assert re.search(r"; [0-9.]+Ki transferred", sent), sent
    assert node.ask("/").headers["x-frame-options"] == "DENY"
    assert [node.get(f"/tags/.net/{number}")[0] for number in range(300)] == [200] * 300
    assert [node.get(path)[0] for path in ("/_headers", "/_redirects", "/.zlayer-rules")] == [404] * 3


def test_a_page_behind_a_login_has_no_public_name(node: Instance, tmp_path: Path) -> None:
    file = Path(build(tmp_path, 1))
    (tmp_path / "dist/members.html").write_text("list of members")
    members = "{name: members, protocol: http, path: /members, expose: public, auth: {basic: users}}"
    file.write_text(file.read_text().replace(", cache: false}", f"}}, {members}"))
    node.zlayer("secret", "set", "users", "--grant", "shop", piped="al:x\n")
    node.zlayer("ship", str(file))
    assert node.ask("/members", login="al:x").body == b"list of members"
    assert [node.get(path)[0] for path in ("/", "/members", "/members.html")] == [200, 401, 404]


@pytest.mark.long
def test_a_site_below_a_prefix_and_behind_a_login(node: Instance, tmp_path: Path) -> None:
    file = Path(build(tmp_path, 1))
    rules = "path: /docs, strip_prefix: true, auth: {basic: users}"
    file.write_text(file.read_text().replace("cache: false", rules))
    node.zlayer("secret", "set", "users", "--grant", "shop", piped="al:x\n")
    assert "answers" not in node.zlayer("ship", str(file)).stderr
    assert node.ask("/docs?a=1").headers["location"] == "/docs/?a=1"
    url = f"/docs{script_of(1)}"
    headers = [node.ask(url, login="al:x").headers for _ in range(2)]
    assert {each["cache-control"] for each in headers} == {"max-age=31536000, s-maxage=0, immutable"}
    assert (headers[1]["cache-status"], node.get(url)[0]) == ("zlayer; hit", 401)


@pytest.mark.long
def test_hashed_files_outlast_updates_an_undo_a_prune_and_a_reboot(node: Instance, tmp_path: Path) -> None:
    node.zlayer("deploy", build(tmp_path, 1))
    for release in (2, 3, 4):
        assert node.zlayer("plan", build(tmp_path, release), check=False).returncode == 3
        with node.spawn("deploy", str(tmp_path / "shop.yaml")) as deploying:
            while deploying.poll() is None:
                assert node.get(node.get("/")[1].decode())[0] == 200
        assert deploying.returncode == 0
    assert answering(node) == [2, 3, 4]
    assert node.zlayer("plan", str(tmp_path / "shop.yaml")).returncode == 0
    node.zlayer("rollout", "undo", "shop")
    assert node.get("/") == (200, script_of(3).encode())
    assert answering(node) == [1, 2, 3, 4]
    node.zlayer("deploy", build(tmp_path, 5))
    node.zlayer("images", "prune", "--yes")
    node.kill_server()
    node.simulate_reboot()
    node.start()
    node.wait(lambda: node.try_get("/") == 200, "the site")
    assert answering(node) == [3, 4, 5]


@pytest.mark.long
def test_another_node_gets_the_former_files(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        for release, name in ((1, "node-1"), (2, "node-1"), (3, "node-2")):
            cluster.server.zlayer("deploy", build(tmp_path, release, name))
        assert {replica["node"] for replica in cluster.server.replicas("shop/web")} == {"node-2"}
        assert answering(cluster.server) == [1, 2, 3]


OF_IMAGE = """\
version: v1
deployment: assets
services:
  web:
    image: {name: "IMAGE"}
    static: {path: /site/assets, immutable: [/]}
    endpoints: [{name: web, protocol: http, host: app.test, path: /assets, strip_prefix: true, expose: public}]
    update: {min_healthy_time: 0s}
"""


@pytest.mark.long
def test_files_of_an_image_are_served_below_a_prefix_in_a_user_namespace(instance: Instance, tmp_path: Path) -> None:
    instance.extra += ["--userns", "auto"]
    instance.start()
    images: list[str] = []
    for release in (1, 2):
        instance.zlayer("deploy", build(tmp_path, release))
        images += {image["name"] for image in instance.json("images", "ls")} - set(images)
    instance.zlayer("down", "shop")
    for image in images:
        assert (
            "warning" not in instance.zlayer("ship", str(instance.spec_file(OF_IMAGE.replace("IMAGE", image)))).stderr
        )
    expected = [(200, b"release 1"), (200, b"release 2")]
    assert [instance.get(script_of(release), host="app.test") for release in (1, 2)] == expected
    refused = instance.deploy(OF_IMAGE.replace("IMAGE", images[1]).replace("/site/", "/other/"), check=False)
    assert refused.returncode == 1
    assert "cannot serve the folder /other/assets: No such file" in refused.stderr
    assert [instance.get(script_of(release), host="app.test") for release in (1, 2)] == expected
