"""Which check decides about a service with `like_docker`."""

import pytest
from msgspec.structs import replace

from zlayer.model.deployment import CommandCheck, Endpoint, Health, ImageSpec, Service, TcpCheck, Update
from zlayer.model.image import ImageCheck
from zlayer.node.agent.health.docker_health_core import choose_health, list_listeners, listen_wait_s

SSH = Endpoint(name="ssh", protocol="tcp", port=22, expose="public")
SITE = Endpoint(name="site", protocol="https", port=3000, expose="public")
WEB = Service(name="web", image=ImageSpec(name="web"), like_docker=True, endpoints=(SSH, SITE))
OF_IMAGE = ImageCheck(argv=("check",), interval_s=2.0, retries=9)


def test_the_check_comes_from_the_file_the_image_or_the_host() -> None:
    assert choose_health(replace(WEB, health=Health(check=TcpCheck(port=1))), OF_IMAGE).check == TcpCheck(port=1)
    assert choose_health(WEB, OF_IMAGE).check == CommandCheck(argv=("check",))
    assert choose_health(replace(WEB, health=Health(image_check=False)), OF_IMAGE).check == TcpCheck(port=3000)
    assert choose_health(replace(WEB, endpoints=(SSH,)), None).check is None


def test_other_services_ignore_the_images_check() -> None:
    assert choose_health(replace(WEB, like_docker=False), OF_IMAGE) == Health()


def test_times_come_from_the_file_the_image_or_docker() -> None:
    health = choose_health(replace(WEB, health=Health(retries=5)), OF_IMAGE)
    assert (health.retries, health.interval_s, health.timeout_s) == (5, 2.0, 30.0)


@pytest.mark.parametrize(
    ("row", "listens"),
    [
        ("00000000:18EC 00000000:0000 0A", True),
        (f"{'0' * 32}:18EC {'0' * 32}:0000 0A", True),
        ("0100007F:18EC 00000000:0000 0A", False),
        (f"{'0' * 24}01000000:18EC {'0' * 32}:0000 0A", False),
        ("0A01C80A:C000 01F0C80A:1538 01", False),
    ],
)
def test_only_a_listener_for_other_containers_counts(row: str, listens: bool) -> None:
    assert bool(list_listeners(f"  sl  local_address rem_address   st\n   0: {row} 00000000:00000000\n")) is listens


@pytest.mark.parametrize(("deadline_s", "wait_s"), [(300.0, 60.0), (40.0, 20.0)])
def test_the_wait_for_a_port_never_makes_an_update_miss_its_deadline(deadline_s: float, wait_s: float) -> None:
    assert listen_wait_s(replace(WEB, update=Update(healthy_deadline_s=deadline_s))) == wait_s
