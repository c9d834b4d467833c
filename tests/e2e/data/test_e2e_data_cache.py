"""A restore purges the cache: its pages were made from the replaced data."""

import pytest
from rig.instance import Instance
from rig.specs import cached_service, deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


@pytest.mark.release
def test_a_restore_purges_the_pages_of_another_service(instance: Instance) -> None:
    data = service(endpoints=[], volumes=[{"name": "files", "target": "/data"}], backup={"method": "files"})
    instance.start()
    instance.deploy(deployment("shop", web=cached_service("localhost"), data=data))
    instance.add_target("nas", str(instance.base / "nas"))
    instance.wait(lambda: "1 of 1 good" in instance.zlayer("status", check=False).stdout, "the backup", 60)
    page = instance.get("/news")
    assert instance.get("/news") == page
    instance.zlayer("restore", "shop/data", "--yes")
    instance.wait(lambda: instance.get("/news") != page, "a new page")
