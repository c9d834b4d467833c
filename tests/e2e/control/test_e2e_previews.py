"""A preview on a real node: it answers at its host, reaches no other deployment, and leaves nothing."""

import json

import pytest
from rig.instance import Instance
from rig.specs import service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]
NAME = "shop-preview-cart"
BUILT = f"zlayer.local/{NAME}/web:a"


@pytest.mark.release
def test_a_preview_is_apart_from_production_and_leaves_nothing(shared: Instance, tmp_path) -> None:
    inside = {"port": 8080, "expose": "cluster"}
    public = {"name": "http", "protocol": "http", "port": 8080, "expose": "public", "host": "shop.example.com"}
    services = {
        "web": service("web:v1", endpoints=[public], env={"KEY": "$R:key"}),
        "api": service("web:v1", endpoints=[{"name": "http", "protocol": "http", **inside}]),
        "db": service(
            "web:v1", endpoints=[{"name": "sql", "protocol": "tcp", **inside}], volumes=[{"name": "db", "target": "/d"}]
        ),
    }
    environments = {"preview": {"host": "*.preview.example.net"}}
    text = json.dumps({"version": "v1", "deployment": "shop", "services": services, "environments": environments})
    shared.deploy(text)
    shared.deploy(
        json.dumps({"version": "v1", "deployment": "blog", "services": {"web": service("web:v1", endpoints=[])}})
    )
    (tmp_path / "zlayer.yaml").write_text(text)
    shipped = shared.zlayer("ship", str(tmp_path / "zlayer.yaml"), "--preview", "cart")
    assert "http://cart.preview.example.net" in shipped.stdout + shipped.stderr
    assert shared.get(host="cart.preview.example.net")[0] == 200

    def reaches(source: str, host: str) -> bool:
        argv = ("wget", "-qO-", f"http://{host}:8080/")
        done = shared.zlayer("exec", f"{source}/web", "--", *argv, check=False, timeout_s=30)
        return done.returncode == 0

    for name in ("api", "db"):
        of_production = f"{name}.shop.zlayer.internal"
        assert (reaches("blog", of_production), reaches(NAME, name)) == (True, True)
        assert (reaches(NAME, of_production), reaches("blog", f"{name}.{NAME}.zlayer.internal")) == (False, False)

    digest = shared.json("images", "inspect", "127.0.0.1:3675/zlayer/web:v1")["digest"]
    assert shared.api("POST", "/api/v1/images/import", json.dumps({"reference": BUILT, "digest": digest})).status == 200
    lists = ("volume", "secret", "images")
    assert [NAME in shared.zlayer(kind, "ls").stdout for kind in lists] == [True] * 3
    shared.zlayer("down", NAME)
    assert [NAME in shared.zlayer(kind, "ls").stdout for kind in lists] == [False] * 3
    assert "shop/db" in shared.zlayer("volume", "ls").stdout
    assert shared.get(host="shop.example.com")[0] == 200
