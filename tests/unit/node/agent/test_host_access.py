"""Checks of a service's access to the host."""

from pathlib import Path

import pytest

from zlayer.base.mounts import MountEntry
from zlayer.base.paths import Paths
from zlayer.config import NodePolicy
from zlayer.errors import ForbiddenError
from zlayer.model.deployment import Capabilities, Device, ImageSpec, Network, Service, Volume
from zlayer.model.storage.host_folders import folder_key
from zlayer.node.agent.container import host_access
from zlayer.node.agent.container.host_access import build_devices, build_mounts, check_policy
from zlayer.node.agent.data.data_folders import DataFolders

PATHS = Paths(Path("/var/lib/zlayer"), Path("/run/zlayer"), Path("/etc/zlayer"))


def service(**fields: object) -> Service:
    return Service(name="web", image=ImageSpec(name="web:1"), **fields)  # type: ignore[arg-type]


def check(asked: Service, policy: NodePolicy = NodePolicy()) -> None:
    check_policy(asked, policy, PATHS, where="shop.web.1 on node-1")


@pytest.mark.parametrize(
    ("fields", "policy", "setting"),
    [
        ({"privileged": True}, NodePolicy(privileged=True), "allow_privileged: true"),
        (
            {"capabilities": Capabilities(add=("CAP_NET_ADMIN",))},
            NodePolicy(capabilities=("CAP_NET_ADMIN",)),
            "allow_capability: [CAP_NET_ADMIN]",
        ),
        (
            {"capabilities": Capabilities(add=("CAP_NET_ADMIN",))},
            NodePolicy(capabilities=("ALL",)),
            "allow_capability: [CAP_NET_ADMIN]",
        ),
        ({"devices": (Device(path="/dev/fuse"),)}, NodePolicy(devices=("/dev/fuse",)), "allow_device: [/dev/fuse]"),
        (
            {"devices": (Device(path="/dev/dri/card0"),)},
            NodePolicy(devices=("/dev/dri",)),
            "allow_device: [/dev/dri/card0]",
        ),
        (
            {"network": Network(host_ports=(5432,))},
            NodePolicy(host_ports=(5432,)),
            "allow_host_port: [5432]",
        ),
        (
            {"volumes": (Volume(host="/srv/data/x", target="/d"),)},
            NodePolicy(host_paths=("/srv/data",)),
            "allow_host_path: [/srv/data/x]",
        ),
    ],
)
def test_forbidden_access_is_refused_with_the_setting_that_allows_it(
    fields: dict[str, object], policy: NodePolicy, setting: str
) -> None:
    with pytest.raises(ForbiddenError) as caught:
        check(service(**fields))
    assert f"`{setting}`" in caught.value.fix
    check(service(**fields), policy)


def test_default_capabilities_and_named_volumes_need_no_permission() -> None:
    check(service(capabilities=Capabilities(add=("CAP_CHOWN",), drop=("ALL",))))
    check(service(volumes=(Volume(tmpfs=True, target="/a"), Volume(name="data", target="/b"))))


@pytest.mark.parametrize("path", ["/", "/var/lib/zlayer", "/var/lib/zlayer/store.sqlite", "/run", "/etc/zlayer/x"])
def test_zlayers_own_folders_are_never_mounted(path: str) -> None:
    with pytest.raises(ForbiddenError, match="zlayer's own"):
        check(service(volumes=(Volume(host=path, target="/d"),)), NodePolicy(host_paths=("/",)))


def test_a_folder_around_zlayers_own_ones_can_be_read_without_them(tmp_path: Path) -> None:
    paths = Paths(tmp_path / "lib/data", tmp_path / "run", tmp_path / "link")
    (tmp_path / "lib/data").mkdir(parents=True)
    (tmp_path / "config").mkdir()
    (tmp_path / "link").symlink_to("config")
    asked = service(volumes=(Volume(host=str(tmp_path), target="/host", read_only=True),))
    check_policy(asked, NodePolicy(host_paths=("/",)), paths, where="")
    mounts = build_mounts(asked, paths, "shop", 1)
    assert [(one.target, one.source, one.read_only) for one in mounts] == [
        ("/host", tmp_path, True),
        ("/host/lib/data", None, True),
        ("/host/config", None, True),
    ]
    inside = service(volumes=(Volume(host=str(tmp_path / "config/x"), target="/d", read_only=True),))
    with pytest.raises(ForbiddenError, match="is inside zlayer's own"):
        check_policy(inside, NodePolicy(host_paths=("/",)), paths, where="")


def test_volumes_become_mounts() -> None:
    volumes = (
        Volume(name="data", target="/a"),
        Volume(name="own", target="/b", per_replica=True, read_only=True),
        Volume(tmpfs=True, target="/c", size_bytes=5),
    )
    mounts = build_mounts(service(volumes=volumes), PATHS, "Shop", 2)
    assert [(str(item.source), item.target, item.read_only, item.size_bytes) for item in mounts] == [
        ("/var/lib/zlayer/volumes/shop/data", "/a", False, None),
        ("/var/lib/zlayer/volumes/shop/own/2", "/b", True, None),
        ("None", "/c", False, 5),
    ]


def test_device_access_uses_the_letters_of_the_device_controller() -> None:
    devices = (Device(path="/dev/a"), Device(path="/dev/b", write=False, mknod=True))
    assert [item.access for item in build_devices(service(devices=devices))] == ["rw", "rm"]


def test_a_link_in_place_of_a_replicas_folder_leads_to_no_other_folder(tmp_path: Path) -> None:
    (tmp_path / "2").symlink_to("/etc")
    asked = service(volumes=(Volume(host=str(tmp_path), target="/d", per_replica=True),))
    policy = NodePolicy(host_paths=(str(tmp_path),))
    check_policy(asked, policy, PATHS, where="", replica=1)
    with pytest.raises(ForbiddenError):
        check_policy(asked, policy, PATHS, where="", replica=2)


def test_a_rehearsal_starts_nothing_in_the_hosts_network() -> None:
    with pytest.raises(ForbiddenError, match="host's network"):
        host_access.check_rehearsal(service(network=Network(host=True)), "shop")


@pytest.mark.parametrize("name", ["srv", "srv/nas", "srv/nas/uploads", "link"])
def test_a_rehearsal_writes_to_no_network_mount(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(host_access, "read_mounts", lambda: (MountEntry(tmp_path / "srv/nas", "nfs4"),))
    (tmp_path / "link").symlink_to("srv/nas")
    shared, local = str(tmp_path / name), str(tmp_path / "srv/nas2")
    allowed = (Volume(host=shared, target="/a", read_only=True), Volume(host=local, target="/b"))
    host_access.check_rehearsal(service(volumes=allowed), "shop")
    with pytest.raises(ForbiddenError, match="no network mount"):
        host_access.check_rehearsal(service(volumes=(Volume(host=shared, target="/a"),)), "shop")
    folders = DataFolders(PATHS, lambda: NodePolicy(host_paths=(str(tmp_path),)), is_rehearsal=True)
    with pytest.raises(ForbiddenError, match="no network mount"):
        folders.find(folder_key("shop", Volume(host=shared, target="/a"), 1))
