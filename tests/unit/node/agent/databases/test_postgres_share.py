"""Which containers get the files that lead to an owner role."""

from pathlib import Path

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.model.databases.owner_role import EDITION
from zlayer.model.deployment import Service
from zlayer.model.storage.database_logins import NEW_DATA_MARK
from zlayer.node.agent.container.postgres_share import list_share_files
from zlayer.spec import parse

DEBIAN = ("/usr/lib/postgresql/17/bin", "/usr/share/postgresql/17")
ALPINE = ("/usr/local/bin", "/usr/local/share/postgresql")
TRUSTED = {"vector.control": "relocatable = true\ntrusted = true\n"}
MARKED = {"postgresql.conf.sample": f"# sample\n{NEW_DATA_MARK}\n"}


def line(fields: str = "") -> Service:
    file = f"version: v1\ndeployment: shop\nservices: {{db: {{postgres: 17, {fields}}}}}"
    return parse(file, source="", limits=SpecLimits()).require().services["db"]


def list_files(
    layer: Path, service: Service, *, layout: tuple[str, str] = DEBIAN, edition: int = EDITION, plpgsql: str = "trusted"
) -> dict[str, str]:
    programs, share = layout
    files = {
        f"{programs}/initdb": "",
        f"{share}/postgresql.conf.sample": "# sample",
        f"{share}/extension/plpgsql.control": plpgsql,
        f"{share}/extension/vector.control": "relocatable = true",
        f"{share}/extension/file_fdw.control": "relocatable = true",
    }
    for path, text in files.items():
        (layer / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        (layer / path[1:]).write_text(text)
    listed = list_share_files(service, {"PATH": f"/bin:{programs}", **service.env}, [layer], edition)
    return {Path(file.target).name: file.content.decode() for file in listed}


@pytest.mark.parametrize("layout", [DEBIAN, ALPINE])
@pytest.mark.parametrize("fields", ["", "env: {POSTGRES_USER: app, POSTGRES_PASSWORD: $S:mine}, shm_size: 1Gi"])
def test_a_line_marks_new_data(tmp_path: Path, layout: tuple[str, str], fields: str) -> None:
    assert list_files(tmp_path, line(fields), layout=layout) == TRUSTED | MARKED


def test_no_data_is_marked_while_a_leader_of_the_previous_release_is_possible(tmp_path: Path) -> None:
    assert list_files(tmp_path, line(), edition=EDITION - 1) == TRUSTED


@pytest.mark.parametrize("service", [msgspec.structs.replace(line(), copy_of="shop"), line("env: {PGTARGET: '17'}")])
def test_a_server_that_gets_existing_data_marks_nothing(tmp_path: Path, service: Service) -> None:
    assert list_files(tmp_path, service) == TRUSTED


def test_a_compose_service_and_a_version_without_trusted_extensions_keep_their_superuser(tmp_path: Path) -> None:
    assert list_files(tmp_path, msgspec.structs.replace(line(), like_docker=True)) == {}
    assert list_files(tmp_path, line(), plpgsql="superuser = false") == {}
