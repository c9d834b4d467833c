"""How long a project's own proxy may answer with an error after a deploy, and what follows."""

import pytest
from msgspec.structs import replace

from zlayer.control.rollout.site_check_core import describe_failure, tolerated_s
from zlayer.model.allocation import Answer
from zlayer.model.deployment import Endpoint, ImageSpec, Service, Update, Volume
from zlayer.model.records import SiteCheck

FRONT = Service(name="nginx", image=ImageSpec(name="nginx"), like_docker=True)
WEB = Service(name="web", image=ImageSpec(name="web"), endpoints=(Endpoint(name="http", protocol="http", port=80),))


def answer(status: int) -> Answer:
    return Answer(status=status, text=f"answered {status}", is_failure=True)


@pytest.mark.parametrize(("status", "expected_s"), [(0, 150.0), (503, 150.0), (502, 30.0), (500, 3.0)])
def test_an_app_that_may_still_load_gets_half_of_the_deadline(status: int, expected_s: float) -> None:
    assert tolerated_s(answer(status), FRONT, [WEB]) == expected_s


def test_a_short_deadline_does_not_shorten_the_time_of_the_health_check() -> None:
    assert tolerated_s(answer(503), replace(FRONT, update=Update(healthy_deadline_s=20.0)), [WEB]) == 30.0


@pytest.mark.parametrize(("status", "is_named"), [(503, True), (500, False)])
def test_the_failure_of_a_slow_start_names_the_deadline(status: int, is_named: bool) -> None:
    failed = describe_failure(SiteCheck(before=200), answer(status), "shop", "nginx", [WEB], {})
    assert ("raise `update.healthy_deadline` of nginx" in failed.failure) is is_named


@pytest.mark.parametrize("is_shared", [True, False])
def test_only_a_volume_that_versions_share_permits_a_roll_back(is_shared: bool) -> None:
    web = replace(WEB, volumes=(Volume(name="uploads", target="/uploads", shared=is_shared),))
    assert describe_failure(SiteCheck(before=200), answer(500), "shop", "nginx", [web], {}).may_roll_back is is_shared
