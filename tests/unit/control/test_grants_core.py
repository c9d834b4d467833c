"""Which later deploys keep an admin's consent to rights on the machine."""

from typing import Any

import pytest

from zlayer.control.admission.grants_core import keep_consent, with_consent
from zlayer.model.deployment import Deployment, ImageSpec, MachineGrant, Placement, Service, Volume
from zlayer.model.workload import fingerprint


def shop(*paths: str, read_only: bool = True, **more: Any) -> Deployment:
    volumes = tuple(Volume(host=path, target=path, read_only=read_only) for path in paths)
    web = Service(name="web", image=ImageSpec(name="web"), volumes=volumes, **more)
    return Deployment(name="shop", services={"web": web, "db": Service(name="db", image=ImageSpec(name="db"))})


GRANTED = with_consent(shop("/mnt/media", "/mnt/media/new"))


def test_a_consent_covers_the_outer_folder_of_the_service_that_asks_and_restarts_nothing() -> None:
    assert [one.granted for one in GRANTED.services.values()] == [MachineGrant(host_paths=("/mnt/media",)), None]
    assert fingerprint(GRANTED.services["web"]) == fingerprint(shop("/mnt/media", "/mnt/media/new").services["web"])


def test_a_subfolder_that_may_be_a_link_never_becomes_the_granted_folder() -> None:
    assert keep_consent(shop("/mnt/media/new"), GRANTED).services["web"].granted == GRANTED.services["web"].granted


@pytest.mark.parametrize(
    "asked",
    [
        shop("/etc"),
        shop("/mnt/media", read_only=False),
        shop("/mnt/media", privileged=True),
        shop("/mnt/media", placement=Placement(nodes=("other",))),
        shop(),
    ],
)
def test_a_service_that_asks_for_something_else_has_no_grant(asked: Deployment) -> None:
    assert keep_consent(asked, GRANTED) == asked
