"""An edit of a revision's printed file, as the dashboard sends it, changes only what was edited."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from rig.cli.git import commit_all
from rig.cli.team import IMAGE, PASSWORDS, SUBMIT, Sender, Server, start

from zlayer.cli.ship import image_builds
from zlayer.cli.ship.reading import read_file
from zlayer.model.security.secrets import SecretRequest

pytestmark = pytest.mark.root

EXAMPLES = Path(__file__).parents[3] / "examples"
FILES = sorted(
    str(one.relative_to(EXAMPLES)) for pattern in ("*.yaml", "apps/*/zlayer.yaml") for one in EXAMPLES.glob(pattern)
)
IN_CI = ("full-service.yaml", "apps/shop/zlayer.yaml", "apps/django/zlayer.yaml")


@pytest.fixture
def laptop(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sender]:
    with Server(tmp_path_factory.mktemp("node")) as server:
        yield Sender(server, tmp_path / "laptop", "shop")


def edit(sender: Sender, name: str, old: str = "", new: str = "", route: str = SUBMIT, **fields: int):
    server = sender.server
    text = server.call(server.plane.get(f"/api/v1/deployments/{name}/spec?short_forms=true")).body.decode()
    assert old in text
    body = {"spec": text.replace(old, new), "edits": server.revision(name), **fields}
    return server.call(server.remote.request(*route.split(), body, token=sender.token))


@pytest.mark.parametrize("file", [pytest.param(one, marks=[pytest.mark.long] * (one not in IN_CI)) for one in FILES])
def test_the_unchanged_file_of_an_example_makes_no_revision(laptop: Sender, file: str, monkeypatch) -> None:
    def build(_, source):
        return {name: IMAGE for name, service in source.parse().services.items() if service.image.build}

    monkeypatch.setattr(image_builds.ImageBuilds, "build_and_send", build)
    shutil.copytree(EXAMPLES, laptop.path, dirs_exist_ok=True)
    server, source = laptop.server, read_file(laptop.path / file, None)
    spec = source.parse()
    for name in {name for one in spec.services.values() for name in one.secret_places} - {
        *spec.generated,
        *source.secrets,
    }:
        server.call(server.plane.secrets.put(name, SecretRequest(text="ann:moss-7120", grant=(spec.key,))))
    laptop.ship(file, "--yes", "--allow-machine")
    answer = edit(laptop, spec.key)
    assert (answer.status, server.revision(spec.key)) == (200, 1), answer.body


def test_an_edit_keeps_environments_previews_origins_and_the_commit(laptop: Sender) -> None:
    server, own = laptop.server, "TOKEN=own-1\nPASSWORD=own-2\nLEVEL=high"
    files = {".gitignore": ".env*\n", "w/a": "1", ".env.staging": own, ".env.preview": own}
    start(laptop, f"{PASSWORDS}, volumes: ['./w:/w', './w/a:/a:ro']", files)
    laptop.write(
        {"zlayer.yaml": (laptop.path / "zlayer.yaml").read_text() + "environments: {staging: {}, preview: {}}"}
    )
    commit_all(laptop.path)
    ci = laptop.clone("ci", is_deployer=True)
    for name, words in {"shop": (), "shop-staging": ("--env", "staging"), "shop-preview-a": ("--preview", "a")}.items():
        assert ("settings environments.preview" in laptop.ship(*words)) == (name == "shop")
        before = server.list_revisions(name)[server.revision(name)]
        assert (edit(ci, name).status, edit(ci, name, "high", "edited").status) == (200, 201)
        after = server.list_revisions(name)[before.revision + 1]
        assert msgspec.json.encode(after.spec) == msgspec.json.encode(before.spec).replace(b'"high"', b'"edited"')
        assert (after.origins, after.note) == (before.origins, before.note)
        assert edit(ci, name, edits=before.revision).status == 412
        ci.ship(*words)
    removed = {one["field"] for one in edit(laptop, "shop", route="POST /api/v1/plan", edits=0).json["fields"]}
    assert "environments.preview.max" in removed
    assert edit(Sender(server, laptop.home, "other", is_deployer=True), "shop-staging").status == 403


def test_an_edit_keeps_a_moved_tag_and_a_stopped_service(laptop: Sender) -> None:
    server, plane = laptop.server, laptop.server.plane
    start(laptop, f"{PASSWORDS}, volumes: ['./a:/a:ro', './b:/b:ro']", {"a": "1", "b": "2"})
    first, second = (volume.digest for volume in server.service("shop").volumes)
    server.call(plane.images.name("pushed:1", first))
    edit(laptop, "shop", IMAGE, "pushed:1")
    server.call(plane.images.name("pushed:1", second))
    server.call(plane.admission.stop("shop", "web"))
    assert edit(laptop, "shop", "high", "edited").status == 201
    assert server.service("shop").image.digest == first
    assert server.read(lambda: plane.deployments.service("shop", "web")).desired_replicas == 0
