"""`data` and `prepare` of previews are refused where they endanger the real data."""

import json

import pytest

from zlayer.config import SpecLimits
from zlayer.spec import SpecInvalidError, parse, require_served

ALLOW = {"allow": ["10.0.0.0/8"]}


def file(preview, on_deploy="register", staging=None):
    mask = {"rtype": "job", "image": {"name": "a:1"}, "job": {"on_deploy": on_deploy}}
    environments = {"staging": {"services": staging or {}}, "preview": preview}
    services = {"db": {"postgres": 17}, "mask": mask}
    return json.dumps({"version": "v1", "deployment": "shop", "services": services, "environments": environments})


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (file({"data": "stagin"}), "there is no environment"),
        (file({"data": "preview"}), "there is no environment"),
        (file({"data": "production", **ALLOW}), "may push a branch"),
        (file({"data": "production", "prepare": "none"}), "to everyone"),
        (file({"prepare": "mask"}), "no data to prepare"),
        (file({"data": "staging", "prepare": "db"}), "there is no job"),
        (file({"data": "staging", "prepare": "maks"}), "did you mean mask?"),
        (file({"data": "production", "prepare": "mask", **ALLOW}, "run"), "on the real data"),
        (file({"data": "staging", "prepare": "mask"}, staging={"mask": {"job": {"on_deploy": "run"}}}), "real data"),
        (file({"data": "staging", "prepare": "mask"}, staging={"mask": {"job": None}}), "real data"),
    ],
)
def test_a_dangerous_policy_is_refused(text, cause) -> None:
    with pytest.raises(SpecInvalidError) as refusal:
        require_served(parse(text, source="f", limits=SpecLimits()))
    assert cause in str(refusal.value)


@pytest.mark.parametrize("preview", [{"data": "staging"}, {"data": "production", "prepare": "mask", **ALLOW}])
def test_the_policy_is_stored(preview) -> None:
    assert parse(file(preview), source="f", limits=SpecLimits()).deployment.previews.data == preview["data"]
