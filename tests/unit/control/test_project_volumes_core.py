"""Which volume has each path of a project."""

import itertools

import pytest

from zlayer.config import SpecLimits
from zlayer.control.admission.losses_core import find_spec_losses
from zlayer.control.admission.project_volumes_core import place_project_paths, volume_name_of
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment
from zlayer.spec import dump, parse


def spec(**services: str) -> Deployment:
    """Return a deployment whose services have these mounts: `SOURCE:TARGET[:ro]`, as in compose files."""

    def mount(text: str) -> str:
        source, target, *mode = text.split(":")
        key = {".": "source", "/": "host"}.get(source[0], "name")
        return f"{{{key}: {source}, target: {target}, read_only: {bool(mode)}}}"

    lines = "".join(
        f"  {name}: {{image: {{name: {name}}}, volumes: [{', '.join(map(mount, mounts.split()))}]}}\n"
        for name, mounts in services.items()
    )
    return parse(f"version: v1\ndeployment: shop\nservices:\n{lines}", source="", limits=SpecLimits()).require()


def placed(asked: Deployment, *earlier: Deployment, stored: tuple[str, ...] = ()) -> Deployment:
    return place_project_paths(asked, earlier, stored)


def places(deployment: Deployment) -> dict[str, str]:
    return {
        f"{name}{one.target}": "/".join(filter(None, (one.name, one.host, one.subpath)))
        for name, service in deployment.services.items()
        for one in service.volumes
    }


def test_a_path_has_the_same_volume_in_each_order_of_services() -> None:
    services = {"db": "./db/data:/d", "files": "./files/data:/d ./conf:/c:ro", "web": "./files/data/a:/a:ro"}
    for order in itertools.permutations(services):
        found = places(placed(spec(**{name: services[name] for name in order})))
        assert found == {"db/d": "db--data", "files/d": "files--data", "files/c": "", "web/a": "files--data/a"}


def test_different_paths_get_different_valid_names() -> None:
    paths = [".", "./a/b", "./a-b", "./a--b", "./.a", "./a", "../a", "~/a", "./a b", "./é", f"./{'a' * 70}", "./a-/b"]
    names = [volume_name_of(path) for path in paths]
    assert len(set(names)) == len(paths)
    spec(web=" ".join(f"{name}:/{number}" for number, name in enumerate(names)))


def test_the_stored_file_can_be_deployed_again() -> None:
    first = placed(spec(a=".:/app:ro", b="./data:/d", c="./data/x:/x"))
    again = parse(dump(first), source="", limits=SpecLimits()).require()
    assert again == first == placed(again, first)


def test_volumes_and_host_folders_of_an_earlier_release_stay_with_their_mounts() -> None:
    earlier = spec(db="data:/d /srv/shop/uploads:/u")
    first = placed(spec(new="./data:/d", db="./db/data:/d ./uploads:/u"), earlier)
    found = places(first)
    assert (found["db/d"], found["db/u"], found["new/d"][:7]) == ("data", "/srv/shop/uploads", "data---")
    assert places(placed(spec(renamed="./db/data:/other"), first, earlier)) == {"renamed/other": "data"}


def test_another_path_at_the_same_target_is_other_data() -> None:
    first = placed(spec(db="./one:/d"))
    assert places(placed(spec(db="./two:/d"), first)) == {"db/d": "two"}


def test_a_folder_shows_the_volumes_of_paths_inside_it() -> None:
    first = placed(spec(web="./data/web:/w"))
    asked = spec(web="./data/web:/w", db="./data/db:/var/lib/mysql", saver="./data:/all")
    second = placed(asked, first)
    inside = {"saver/all": "data", "saver/all/web": "data--web", "saver/all/db": "data--db"}
    assert places(second) == {"web/w": "data--web", "db/var/lib/mysql": "data--db", **inside}
    assert placed(asked, second, first) == second


def test_a_declared_volume_never_shares_the_files_of_a_path() -> None:
    assert places(placed(spec(a="./data:/d", b="data:/d")))["a/d"] != "data"
    with pytest.raises(ConflictError, match=r"has the data of \./data"):
        placed(spec(a="./data:/d", b="data:/d"), placed(spec(a="./data:/d")))


def test_after_down_a_path_finds_its_volume_unless_another_may_have_had_it() -> None:
    assert places(placed(spec(db="./db/data:/d"), stored=("data",))) == {"db/d": "data"}
    both = placed(spec(files="./files/data:/d", db="./db/data:/d"), stored=("data", "db-data"))
    assert places(both) == {"files/d": "data", "db/d": "db-data"}
    unclear = placed(spec(files="./files/data:/d", db="./db/data:/d"), stored=("data",))
    [loss] = find_spec_losses(None, unclear, ("data",))
    assert (loss.name, loss.confirmed_by) == ("data", "accepts_losses")
