"""Images over the API and the command line: uploaded without a registry, listed, pruned, verified and pushed to a
registry."""

import asyncio
import gzip
import json
import shutil
import subprocess
from pathlib import Path

import msgspec
import pytest
from rig.control.control_plane import serving, shop
from rig.namespaces import need
from rig.node.image_rig import (
    Answer,
    Asked,
    build,
    fake_registry,
    file,
    image,
    layer,
    open_folder,
    real_registry,
    using,
)

from zlayer.errors import InvalidError, PullSecretError, StoreUnavailableError
from zlayer.model.allocation import AllocationStatus
from zlayer.node.images import Credential, check_secret
from zlayer.node.images.storage.content import digest_of

pytestmark = pytest.mark.root

ONE = image(layer(file("one", "1" * 5000)), layer(file("two", "2")), Cmd=["/bin/app"], Env=["A=b"])
GZIP = b"\x1f\x8b"
NAME = "registry.test/team/app:v1"
USER = Credential("user", "s3cret")
CHALLENGE = 'Basic realm="zt"'


def layout(folder: Path) -> Path:
    build.write_layout(folder / "layout", [ONE])
    return folder / "layout"


def archive(folder: Path, kind: str) -> Path:
    """Write an archive as `podman save` or `docker save` does, with skopeo."""
    place = folder / f"{kind}.tar"
    target = {"oci": f"oci-archive:{place}:v1", "docker": f"docker-archive:{place}:{NAME}"}[kind]
    skopeo = need("skopeo", "skopeo")
    argv = [skopeo, "--insecure-policy", "copy", "-q", f"oci:{layout(folder)}:v1", target]
    subprocess.run(argv, check=True, timeout=60)
    return place


async def test_a_pushed_layout_is_uploaded_once_and_stored_as_an_image(tmp_path: Path) -> None:
    place = layout(tmp_path)
    async with serving(tmp_path) as api:
        done = await api.zlayer("push", str(place), NAME)
        assert (done.code, done.err) == (0, "")
        assert "4 blobs sent" in done.out
        again = await api.zlayer("push", str(place), "registry.test/team/app:v2")
        assert "0 blobs sent (0.0 MiB), 4 were there" in again.out
        listed = await api.zlayer("images", "ls", "-o", "name")
        assert listed.out.splitlines() == [NAME, "registry.test/team/app:v2"]
        stored = await api.images.ensure(NAME, "never")
        assert stored.config.cmd == ("/bin/app",)
        shown = json.loads((await api.zlayer("images", "inspect", NAME, "-o", "json")).out)
        assert shown["env"] == {"A": "b"}
        assert len(shown["layers"]) == 2
        table = await api.zlayer("images", "ls")
        assert table.out.splitlines()[0].split() == ["NAME", "DIGEST", "SIZE", "LAST", "USE", "IN", "USE"]


@pytest.mark.parametrize("kind", ["oci", "docker"])
async def test_archives_of_docker_and_podman_are_accepted(tmp_path: Path, kind: str) -> None:
    place = archive(tmp_path, kind)
    async with serving(tmp_path) as api:
        done = await api.zlayer("push", str(place), *([NAME] if kind == "oci" else []))
        assert (done.code, done.err) == (0, ""), done
        stored = await api.images.ensure(NAME, "never")
        assert [path.name for layer in stored.layers for path in layer.iterdir()] == ["one", "two"]


@pytest.mark.parametrize("kind", ["oci", "docker"])
async def test_an_archive_can_be_piped(tmp_path: Path, kind: str) -> None:
    written = archive(tmp_path, kind).read_bytes()
    async with serving(tmp_path) as api:
        done = await api.zlayer("push", "-", *([NAME] if kind == "oci" else []), stdin=gzip.compress(written))
        assert (done.code, done.err) == (0, ""), done
        assert [image["name"] for image in (await api.get("/api/v1/images")).json] == [NAME]
        nothing = await api.zlayer("push", "-", NAME)
    assert (nothing.code, "standard input is empty" in nothing.err) == (1, True)


def saved_by_podman(loaded: Path) -> bytes:
    with open_folder() as folder:  # keeps the path short enough for podman
        podman = [
            need("podman", "podman"),
            "--root",
            f"{folder}/a",
            "--runroot",
            f"{folder}/b",
            "--tmpdir",
            f"{folder}/c",
        ]
        podman += ["--storage-driver", "vfs", "--events-backend", "none"]
        subprocess.run([*podman, "load", "-q", "-i", str(loaded)], check=True, timeout=60)
        return subprocess.run([*podman, "save", "-q", NAME], stdout=subprocess.PIPE, check=True, timeout=60).stdout


async def test_all_images_of_an_archive_are_pushed_at_once(tmp_path: Path) -> None:
    names = ["registry.test/app:v1", "registry.test/worker:v1"]
    images = [image(layer(file("name", name)), tag=name) for name in names]
    build.write_layout(tmp_path / "both", images)
    async with serving(tmp_path) as api:
        done = await api.zlayer("push", str(tmp_path / "both"))
        assert (done.code, done.err) == (0, ""), done
        assert [image["name"] for image in (await api.get("/api/v1/images")).json] == names
        one = await api.zlayer("push", str(tmp_path / "both"), NAME)
        assert (one.code, "the archive has several images" in one.err) == (1, True), one


@pytest.mark.parametrize("kind", ["oci", "docker"])
async def test_all_names_of_one_image_are_kept(tmp_path: Path, kind: str) -> None:
    """`docker save web worker` writes such an archive for services that share a Dockerfile."""
    names = ["registry.test/web:v1", "registry.test/worker:v1"]
    place = tmp_path / "saved"
    if kind == "oci":  # the format of docker since version 25
        build.write_layout(place, [image(layer(file("name", "same")), tag=name) for name in names])
    else:
        target = [f"docker-archive:{place}:{names[0]}", "--additional-tag", names[1]]
        argv = [need("skopeo", "skopeo"), "--insecure-policy", "copy", "-q", f"oci:{layout(tmp_path)}:v1", *target]
        await asyncio.to_thread(subprocess.run, argv, check=True, timeout=60)
    async with serving(tmp_path) as api:
        done = await api.zlayer("push", str(place))
        assert (done.code, done.err) == (0, ""), done
        assert [image["name"] for image in (await api.get("/api/v1/images")).json] == names


@pytest.mark.long
async def test_an_archive_written_by_podman_is_accepted(tmp_path: Path) -> None:
    """Uses a separate podman storage folder."""
    saved = await asyncio.to_thread(saved_by_podman, archive(tmp_path, "docker"))
    async with serving(tmp_path) as api:
        done = await api.zlayer("push", "-", stdin=saved)
        stored = await api.images.ensure(NAME, "never")
    assert (done.code, stored.config.cmd) == (0, ("/bin/app",)), done


async def test_files_that_are_no_image_are_refused(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("x")
    (tmp_path / "empty").mkdir()
    place = layout(tmp_path)
    broken = tmp_path / "broken"
    shutil.copytree(place, broken)
    packed = next(path for path in (broken / "blobs/sha256").iterdir() if path.read_bytes().startswith(GZIP))
    packed.write_bytes(packed.read_bytes()[:-1] + b"x")
    async with serving(tmp_path) as api:
        for argv, said in (
            ((str(tmp_path / "text"), NAME), "cannot be read"),
            ((str(tmp_path / "empty"), NAME), "no index.json"),
            ((str(place), NAME, "--tag", "v9"), "the archive has no v9"),
            ((str(broken), NAME), "has the wrong content"),
            (("registry.test/not/stored:v1", NAME), "not stored"),
            (("nothing-here",), "NAME"),
        ):
            done = await api.zlayer("push", *argv)
            assert done.code in (1, 2), (argv, done)
            assert said in done.err, (argv, done)
        assert await api.images.list() == []


async def test_a_blob_is_stored_completely_or_not_at_all(tmp_path: Path) -> None:
    body = b"x" * 100_000
    digest = digest_of(body)
    async with serving(tmp_path) as api:
        refused = await api.request("PUT", f"/api/v1/content/{digest}", b"y" * 100_000)
        assert refused.status == 422
        assert (await api.request("HEAD", f"/api/v1/content/{digest}")).status == 404
        assert (await api.request("PUT", f"/api/v1/content/{digest}", body)).status == 201
        assert (await api.request("HEAD", f"/api/v1/content/{digest}")).status == 200
        assert (await api.request("PUT", "/api/v1/content/sha256:..", body)).status == 422
        collected = await api.images.collect_garbage([])
        assert collected.blobs == 0  # kept for an image that may follow


async def test_images_are_pruned_and_removed(tmp_path: Path) -> None:
    place = layout(tmp_path)
    async with serving(tmp_path) as api:
        for name in ("a.test/x:v1", "b.test/x:v1"):
            await api.zlayer("push", str(place), name)
        assert "nothing to remove" in (await api.zlayer("images", "prune", "--yes")).err  # they wait for their deploy
        await api.images.maintenance.prune(using(*(record.digest for record in await api.images.list())))
        planned = await api.zlayer("images", "prune", "--dry-run")
        assert planned.out.splitlines()[:2] == ["a.test/x:v1", "b.test/x:v1"]
        assert len(await api.images.list()) == 2
        assert (await api.zlayer("images", "rm", "a.test/x:v1")).code == 0
        missing = await api.zlayer("images", "rm", "a.test/x:v1")
        assert (missing.code, "not stored" in missing.err) == (1, True)
        kept = await api.zlayer("images", "prune", "--older-than", "7d", "--yes")
        assert kept.code == 0
        assert len(await api.images.list()) == 1
        asked = await api.zlayer("images", "prune")
        assert asked.code == 2  # no terminal to ask for confirmation
        done = await api.zlayer("images", "prune", "--yes")
        assert (done.code, await api.images.list()) == (0, [])


async def test_an_image_in_use_is_removed_only_with_force(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.zlayer("push", str(layout(tmp_path)), NAME)
        (record,) = await api.images.list()
        api.image_users[record.digest] = [f"shop.web.{number}" for number in range(1, 8)]
        refused = await api.zlayer("images", "rm", NAME)
        assert refused.code == 1
        for part in (NAME, "shop.web.1, ", "and 2 more", "--force"):
            assert part in refused.err
        assert await api.images.list() == [record]
        assert (await api.request("DELETE", f"/api/v1/images?reference={NAME}")).status == 409
        assert (await api.zlayer("images", "rm", NAME, "--force")).code == 0
        assert await api.images.list() == []


async def test_an_upload_is_kept_while_another_node_runs_it(tmp_path: Path) -> None:
    """The next replica gets the image from this node, wherever it is placed."""
    async with serving(tmp_path) as api:
        await api.zlayer("push", str(layout(tmp_path)), NAME)
        (record,) = await api.images.list()
        await api.deployed(shop(replicas=1))

        def status() -> AllocationStatus:
            (found,) = [view.status for view in api.deployments.allocations("shop") if view.status is not None]
            return found

        await api.upstream.report_status((msgspec.structs.replace(status(), image_digest=record.digest),))
        await api.until(lambda: status().image_digest == record.digest)
        assert (await api.zlayer("images", "prune", "--yes")).code == 0
        refused = await api.zlayer("images", "rm", NAME)
        assert (refused.code, "shop.web.1 could not start again" in refused.err) == (1, True)
        assert [image.reference for image in await api.images.list()] == [NAME]


async def test_uploads_are_kept_while_the_running_images_are_unknown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full disk may be the reason, so other images can be removed, and with force all of them."""

    def unknown(*_: object) -> None:
        raise StoreUnavailableError("the store does not answer")

    async with serving(tmp_path) as api, fake_registry(ONE) as registry:
        await api.zlayer("push", str(layout(tmp_path)), NAME)
        await api.images.ensure(registry.reference())
        monkeypatch.setattr("zlayer.control.status.status.views_of", unknown)
        assert (await api.zlayer("images", "prune", "--yes")).code == 0
        assert [image.reference for image in await api.images.list()] == [NAME]
        assert (await api.zlayer("images", "rm", NAME)).code == 1
        assert (await api.zlayer("images", "rm", NAME, "--force")).code == 0
        assert await api.images.list() == []


async def test_verify_repairs_images_and_exits_with_1_if_any_stays_broken(tmp_path: Path) -> None:
    async with fake_registry(ONE) as registry, serving(tmp_path) as api:
        assert (await api.zlayer("images", "pull", registry.reference())).code == 0
        clean = await api.zlayer("images", "verify")
        assert (clean.code, clean.out) == (0, "")
        blob = max((api.paths.content / "blobs/sha256").iterdir(), key=lambda path: path.stat().st_size)
        blob.write_bytes(b"rotten")
        only_told = await api.zlayer("images", "verify", "--no-repair")
        assert (only_told.code, "broken  blob" in only_told.out) == (1, True)
        mended = await api.zlayer("images", "verify")
        assert (mended.code, "repaired  blob" in mended.out) == (0, True)
        assert (await api.zlayer("images", "verify")).out == ""


async def test_images_of_a_registry_are_listed_and_deleted(tmp_path: Path) -> None:
    with open_folder() as folder, real_registry(folder, delete=True) as (address, _):
        async with serving(tmp_path) as api:
            await api.zlayer("push", str(layout(tmp_path)), NAME)
            one, two = f"{address}/team/one:v1", f"{address}/team/two:v2"
            await api.zlayer("push", NAME, one)
            assert (await api.zlayer("images", "pull", one)).code == 0
            moved = await api.zlayer("push", one, two)  # copied between repositories of one registry, without an upload
            assert " 0 blobs sent" in moved.out, moved
            listed = await api.zlayer("images", "repositories", address)
            assert listed.out.split() == [f"{address}/team/one", f"{address}/team/two"]
            assert (await api.zlayer("images", "tags", f"{address}/team/two")).out == "v2\n"
            assert (await api.zlayer("images", "referrers", two, "-o", "json")).out.strip() == "[]"
            assert (await api.zlayer("images", "delete", two)).code == 2  # no terminal to ask for confirmation
            assert (await api.zlayer("images", "delete", two, "--yes")).code == 0
            assert (await api.zlayer("images", "pull", two)).code == 1
            assert (await api.zlayer("images", "pull", one)).code == 0


async def test_a_registry_login_is_checked_stored_and_removed(tmp_path: Path) -> None:
    htpasswd = "user:$2b$04$x1BdkMPes/xSXrV.Xno4huwowiCNTSi9xLKzKc8bayFG6g./FiHwS\n"
    with open_folder() as folder:
        (folder / "htpasswd").write_text(htpasswd)
        (folder / "htpasswd").chmod(0o644)
        auth = f"auth: {{htpasswd: {{realm: zt, path: {folder / 'htpasswd'}}}}}\n"
        with real_registry(folder, auth) as (address, _):
            async with serving(tmp_path) as api:
                await api.zlayer("push", str(layout(tmp_path)), NAME)
                target = f"{address}/team/app:v1"
                denied = await api.zlayer("push", NAME, target)
                assert (denied.code, f"zlayer login {address}" in denied.err) == (1, True)
                login = ["login", address, "--username", "user", "--password-stdin"]
                wrong = await api.zlayer(*login, stdin=b"wrong")
                assert wrong.code == 1
                assert not api.paths.registry_auth.exists()
                done = await api.zlayer(*login, stdin=b"s3cret:pw\n")
                assert (done.code, done.out) == (0, f"logged in to {address}\n")
                assert api.paths.registry_auth.stat().st_mode & 0o777 == 0o600
                sent = await api.zlayer("push", NAME, target)
                assert (sent.code, "4 blobs" in sent.out or "3 blobs" in sent.out) == (0, True), sent
                pulled = await api.zlayer("images", "pull", target)
                assert pulled.code == 0
                assert (await api.zlayer("logout", address)).code == 0
                assert (await api.zlayer("logout", address)).code == 1
                assert (await api.zlayer("images", "pull", target)).code == 1


def guard(asked: Asked) -> Answer | None:
    """Require the credentials of `USER`."""
    if asked.headers.get("authorization") != USER.basic:
        return Answer(401, headers={"WWW-Authenticate": CHALLENGE})
    return Answer(200) if asked.path == "/v2/" else None


async def test_a_pull_secret_is_checked_sealed_listed_and_removed(tmp_path: Path) -> None:
    async with fake_registry(ONE) as registry, serving(tmp_path) as api:
        registry.hook = guard
        login = ["login", registry.address, "--secret", "team", "--username", "user", "--password-stdin"]
        wrong = await api.zlayer(*login, stdin=b"wrong")
        assert (wrong.code, await api.pull_secrets.list()) == (1, [])
        done = await api.zlayer(*login, stdin=b"s3cret")
        assert (done.code, done.out) == (0, f"stored as team: credentials for {registry.address}\n"), done
        assert not api.paths.registry_auth.exists()
        listed = await api.zlayer("images", "secrets")
        assert listed.out.splitlines()[1].split()[:3] == ["team", registry.address, "user"]
        assert "s3cret" not in (await api.zlayer("images", "secrets", "-o", "json")).out
        # the pull secret is no login of the node
        assert (await api.zlayer("images", "pull", registry.reference())).code == 1
        await api.certificates.rotate_keys()
        sealed = await api.upstream.registry_secret("team")
        assert api.pull_secrets.open(check_secret("team", sealed, registry.reference())) == USER
        with pytest.raises(PullSecretError, match="is not sent to other registries"):
            check_secret("team", sealed, "registry.test/app:v1")
        assert (await api.zlayer("logout", "--secret", "team")).code == 0
        assert (await api.zlayer("logout", "--secret", "team")).code == 1
        assert await api.upstream.registry_secret("team") is None


@pytest.mark.parametrize("name", ["", "1st", "a/b", "x" * 64, "na me", "n\u00e4me"])
async def test_a_pull_secret_name_that_files_cannot_use_is_refused(tmp_path: Path, name: str) -> None:
    async with serving(tmp_path) as api:
        with pytest.raises(InvalidError):
            await api.pull_secrets.put(name, "registry.test", USER)


async def test_a_pull_reports_each_layer_and_the_result(tmp_path: Path) -> None:
    async with fake_registry(ONE) as registry, serving(tmp_path) as api:
        done = await api.zlayer("images", "pull", registry.reference())
        assert done.code == 0, done.err
        assert done.out.startswith(registry.reference())
        told = done.err.splitlines()
        assert len(told) == 2
        assert all("MiB  done" in line and "of 2 layers done" in line for line in told)
        lines = (await api.request("POST", "/api/v1/images/pull/follow", {"reference": registry.reference()})).body
        last = json.loads(lines.splitlines()[-1])
        assert last["image"]["name"] == registry.reference()
        registry.manifests.clear()
        failed = await api.zlayer("images", "pull", registry.reference())
        assert failed.code == 1
        assert "404" in failed.err
        assert "check name and tag" in failed.err
