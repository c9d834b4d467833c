"""Mounts with `source` and `subpath`."""

import pytest

from zlayer.config import SpecLimits
from zlayer.errors import InvalidError
from zlayer.spec import Parsed, parse, use_sent_files


def read(volume: str) -> Parsed:
    text = f"version: v1\ndeployment: shop\nservices:\n  web: {{image: {{name: web}}, volumes: [{{{volume}}}]}}\n"
    return parse(text, source="file", limits=SpecLimits())


@pytest.mark.parametrize(
    ("volume", "said"),
    [
        ("source: /etc, target: /a", "write host"),
        ("source: data, target: /a", "write name"),
        ("source: ./a, host: /a, target: /a", "exactly one of"),
        ("name: a, subpath: ../b, target: /a", ".. segments"),
        ("name: a, subpath: /b, target: /a", ".. segments"),
        ("host: /a, subpath: b, target: /a", "subpath needs name"),
        ("name: a, subpath: b, target: /var/lib/mysql", "its own volume"),
        ("source: ./a, image: 'oci:/srv/other', target: /a", "remove it"),
    ],
)
def test_an_invalid_mount_is_refused(volume: str, said: str) -> None:
    [mistake] = read(volume).errors
    assert said in str(mistake)


@pytest.mark.parametrize("is_written", [False, True])
def test_the_files_of_another_deployment_cannot_be_mounted(is_written: bool) -> None:
    image = "zlayer.local/bank/files/keys:1"
    deployment = read("source: ./a, target: /a" + f", image: '{image}'" * is_written).require()
    with pytest.raises(InvalidError, match="is no image of shop"):
        use_sent_files(deployment, {} if is_written else {"./a": image})


def test_a_path_that_was_not_sent_is_reported() -> None:
    assert "were not sent" in use_sent_files(read("source: ./a, target: /a").require(), {})[1][0]
    with pytest.raises(InvalidError, match="were not sent"):
        use_sent_files(read("source: ./a, target: /a, read_only: true").require(), {})


def test_a_preview_cannot_run_productions_files_as_its_image() -> None:
    text = "version: v1\ndeployment: shop\nenvironments: {preview: {}}\n"
    text += "services: {web: {image: {name: 'zlayer.local/shop/files/keys:1'}}}\n"
    preview = parse(text, source="file", limits=SpecLimits(), environment="preview", branch="try").require()
    with pytest.raises(InvalidError, match="which a preview does not get"):
        use_sent_files(preview, {})
