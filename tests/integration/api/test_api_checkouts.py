"""What a checkout can take back, what the server remembers of a key, and what an incomplete checkout may not do."""

import itertools
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.git import commit_all, git
from rig.cli.team import DOTENV, IMAGE, PASSWORDS, Sender, Server, compose, start, state

from zlayer.cli.ship import image_builds

pytestmark = pytest.mark.root

MOUNT = "volumes: ['./w:/w:ro']"
NO_TOKEN = DOTENV.replace("birch-5521", "")
_numbers = itertools.count()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def laptop(server: Server, tmp_path: Path) -> Sender:
    sender = Sender(server, tmp_path / "laptop", f"shop{next(_numbers)}")
    sender.write({".gitignore": "*.env*\n*.local\ndist/\n"})
    return sender


@pytest.fixture(autouse=True)
def without_builder(monkeypatch: pytest.MonkeyPatch) -> None:
    def build(_, source):
        return {name: IMAGE for name, service in source.parse().services.items() if service.image.build}

    monkeypatch.setattr(image_builds.ImageBuilds, "build_and_send", build)


def test_only_the_giver_takes_back_a_secret_and_a_last_file_after_a_yes(laptop: Sender, server: Server) -> None:
    start(laptop, f"{PASSWORDS}, {MOUNT}", {"w/page": "1", "w/a.local": "1"})
    (ann := laptop.clone("ann")).write({".env": NO_TOKEN, "w/page": "2"})
    assert "that git ignores: w/a.local." in ann.ship("--yes")
    laptop.write({".env": NO_TOKEN, "w/a.local": None})
    assert laptop.ship().count("--yes removes") == laptop.ship(answers="n\nn\n").count("Remove the server's") == 2
    assert (server.env(ann.name)["API_TOKEN"], len(server.files(ann.name, "/w"))) == ("birch-5521", 2)
    assert laptop.ship("--yes").count("removes   ") == 2
    laptop.clone("ci").ship()
    assert (server.env(ann.name)["API_TOKEN"], server.files(ann.name, "/w")) == ("", {"page": "1"})


def test_a_yes_changes_nothing_after_an_accident(laptop: Sender) -> None:
    example = "TOKEN=\nPASSWORD=changeme\nLEVEL=debug\n"
    start(laptop, f"{PASSWORDS}, {MOUNT}", {"w/page": "1", "w/dist/a": "1", "w/a.local": "1", ".env.example": example})
    before = state(laptop)
    shutil.rmtree(laptop.path / "w/dist")
    for text in (None, "", example, NO_TOKEN.replace("moss-7120", ""), DOTENV.replace("moss-7120", "")):
        laptop.write({".env": text, "w/a.local": None})
        said = laptop.ship("--yes")
        assert state(laptop) == before, said


def test_a_giver_cannot_empty_a_colleagues_newer_value(laptop: Sender, server: Server) -> None:
    start(laptop)
    (ann := laptop.clone("ann")).write({".env": DOTENV.replace("birch", "newer")})
    ann.ship()
    laptop.write({".env": NO_TOKEN})
    laptop.ship("--yes")
    assert server.env(ann.name)["API_TOKEN"] == "newer-5521"


def test_an_outdated_env_file_removes_no_newer_secret_unasked(laptop: Sender, server: Server) -> None:
    start(laptop, "env_file: .env", {".env": f"{DOTENV}NEW_TOKEN=fern-3301"})
    before, ann, job = state(laptop), laptop.clone("ann"), laptop.next_job("job")
    for sender in (ann, job):
        sender.write({".env": DOTENV})
    assert "no value for NEW_TOKEN (.env)" in ann.ship(answers="n\n")
    ann.ship("--yes")
    assert state(laptop) == before
    assert "removes   the server's value of NEW_TOKEN" in job.ship()
    assert "NEW_TOKEN" not in server.env(ann.name)


def test_a_file_that_only_the_givers_own_rules_ignore_is_kept(laptop: Sender, server: Server) -> None:
    start(laptop, MOUNT, {"w/page": "1"})
    laptop.write({"../.config/git/ignore": "*.pem", "w/site.pem": "key", "w/a.local": "1"})
    laptop.ship()
    for text in "23":
        (ci := laptop.clone(f"ci{text}")).write({"w/page": text})
        ci.ship()
        assert server.files(ci.name, "/w") == {"page": text, "site.pem": "key", "a.local": "1"}


def test_the_server_remembers_a_keys_yes_to_an_outside_file(laptop: Sender, server: Server) -> None:
    start(laptop, "env_file: ../prod.env", {"../prod.env": "RELEASE=one"}, exported={"ZLAYER_AUTO_CONFIRM": "1"})
    for sender, code in ((laptop.next_job("two"), 0), (laptop.clone("ann"), 1), (laptop.next_job("three"), 0)):
        sender.write({"../prod.env": f"RELEASE={sender.home.name}"})
        sender.ship(code=code)
        assert server.env(sender.name) == {"RELEASE": "one" if code else sender.home.name}
        server.call(server.plane.admission.undo(sender.name, to=1))


def test_the_server_remembers_a_keys_declined_files(laptop: Sender, server: Server) -> None:
    start(laptop, "volumes: ['./w:/w']", {"w/page": "1"})
    server.provide(laptop.name, server.service(laptop.name).volumes[0])
    server.wait_for_volume(laptop.name, "w")
    (server.volume(laptop.name, "w") / "page").write_text("of the app")
    laptop.write({"w/page": "2"})
    commit_all(laptop.path)
    laptop.ship(code=2)
    laptop.ship("--yes")
    (job := laptop.next_job("job")).write(compose("volumes: ['./w:/w'], hostname: new"))
    assert "warning: no change of ./w" in job.ship()
    laptop.clone("ann").ship(code=2)
    job.write({"w/other": "1"})
    job.ship(code=2)


def test_the_jobs_of_one_key_replace_the_database_that_they_build(laptop: Sender, server: Server) -> None:
    first, second = ("SQLite format 3\0".ljust(512, one) for one in "12")
    start(laptop, "volumes: ['./w:/w']", {"w/db.local": first})
    (job := laptop.next_job("job")).write({"w/db.local": second})
    job.ship()
    assert server.files(job.name, "/w") == {"db.local": second}


@pytest.mark.parametrize(
    ("keys", "remedy"),
    [
        (MOUNT, "git submodule update"),
        ("build: .", "git lfs pull"),
        pytest.param(MOUNT, "git lfs pull", marks=pytest.mark.long),
        pytest.param("build: .", "git submodule update", marks=pytest.mark.long),
    ],
)
def test_an_incomplete_checkout_replaces_a_complete_one_only_after_a_yes(laptop: Sender, keys: str, remedy) -> None:
    laptop.write({"../theme/style": "blue"})
    for folder in (laptop.home / "theme", laptop.path):
        commit_all(folder)
    if "lfs" in remedy:
        git(laptop.path, "lfs", "install", "--local")
        git(laptop.path, "lfs", "track", "*.png")
    else:
        git(laptop.path, "-c", "protocol.file.allow=always", "submodule", "add", "../theme", "w/theme")
    assert remedy not in start(laptop, keys, {"w/a.png": "picture", "Dockerfile": "FROM a\nCOPY w /w"})
    with laptop.at_home({"GIT_LFS_SKIP_SMUDGE": "1"}):
        ci = laptop.clone("ci")
    refusal = ci.ship(code=1)
    assert 0 < refusal.find(remedy) < refusal.find(".dockerignore") < refusal.find("--yes")
    ci.write({".dockerignore": "w", ".zlayerignore": "w"})
    assert remedy not in ci.ship("--dry-run")
    ci.write({".dockerignore": None, ".zlayerignore": None})
    ci.ship("--yes")
    assert remedy in ci.ship()


def test_a_build_without_its_public_variables_is_refused_until_an_argument_has_them(laptop: Sender) -> None:
    start(laptop, "build: ., env_file: .env", {".env": "VITE_API=/api", "Dockerfile": "FROM a\nCOPY . ."})
    ci = laptop.clone("ci")
    for text in ("VITE_API=", None):
        ci.write({".env": text})
        assert "the build lacks VITE_API of .env" in ci.ship(code=1)
    ci.write(compose("build: {context: ., args: [VITE_API]}, env_file: .env"))
    assert "lacks" not in ci.ship()
