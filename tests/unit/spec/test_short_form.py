"""A deployment written without its default values."""

from pathlib import Path

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.spec import dump, dump_short, parse

EXAMPLES = Path(__file__).parents[3] / "examples"


@pytest.mark.parametrize("name", ["simple", "full-service", "tcp-udp"])
def test_the_short_form_means_the_same_and_is_shorter(name: str) -> None:
    deployment = parse((EXAMPLES / f"{name}.yaml").read_bytes(), source=name, limits=SpecLimits()).require()
    short = dump_short(deployment)
    assert parse(short.encode(), source=name, limits=SpecLimits()).require() == deployment
    assert len(short) < len(dump(deployment)) / 2


@pytest.mark.parametrize(
    "service",
    [
        "{redis: 7}",
        "{postgres: 17}",
        "{image: {name: 'app:1'}, command: {entrypoint: [app], args: []}}",
        "{image: {name: 'app:1'}, scale: {mode: adaptive, min: 1, max: 2}, resources: {cpu: 1}}",
    ],
)
def test_a_value_that_looks_like_a_default_does_not_bring_back_all_defaults(service: str) -> None:
    file = f"version: v1\ndeployment: shop\nservices:\n  cache: {service}\n"
    deployment = parse(file.encode(), source="shop", limits=SpecLimits()).require()
    short = dump_short(deployment)
    assert dump(parse(short.encode(), source="short", limits=SpecLimits()).require()) == dump(deployment)
    assert ("join" in short, short.count("\n") < 45) == (False, True)


def test_a_deployed_file_is_short_although_its_image_has_a_digest() -> None:
    deployment = parse((EXAMPLES / "simple.yaml").read_bytes(), source="simple", limits=SpecLimits()).require()
    services = {
        name: msgspec.structs.replace(service, image=msgspec.structs.replace(service.image, digest="sha256:1"))
        for name, service in deployment.services.items()
    }
    assert dump_short(msgspec.structs.replace(deployment, services=services)) == dump_short(deployment)
