"""Which mounts a pasted compose file may have."""

import pytest

from zlayer.cli.repo.job.pasted_core import check_needs_no_files
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment, ImageSpec, Service, Volume


def mounting(source: str | None, *, read_only: bool) -> Deployment:
    volume = Volume(source=source, target="/target", read_only=read_only)
    return Deployment(name="blog", services={"web": Service(name="web", image=ImageSpec(name="a"), volumes=(volume,))})


@pytest.mark.parametrize(("source", "read_only"), [("./html", True), ("./conf/nginx.conf", False)])
def test_a_mounted_file_or_read_only_folder_is_refused(source: str, read_only: bool) -> None:
    with pytest.raises(InvalidError, match=source):
        check_needs_no_files(mounting(source, read_only=read_only))


@pytest.mark.parametrize(
    ("source", "read_only"), [("./data", False), ("./.data", False), ("./.env", True), (None, True)]
)
def test_a_folder_for_data_and_the_given_files_are_accepted(source: str | None, read_only: bool) -> None:
    check_needs_no_files(mounting(source, read_only=read_only))
