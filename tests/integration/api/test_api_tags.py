"""Which image a deploy or restart uses when tags move, and which images stay stored for it."""

from pathlib import Path

import msgspec
from rig.control.control_plane import Answer, ControlPlane, serving, shop
from rig.node.image_rig import build, fake_registry, file, image, layer

from zlayer.model.platform import this_platform
from zlayer.spec import parse

ONE, TWO = layer(file("etc/one", "one")), layer(file("etc/two", "two"))


def revisions(api: ControlPlane) -> set[int]:
    """Return the revisions of the replicas that should run."""
    return {
        replica.revision for replica in api.deployments.service("shop", "web").instances if replica.desired == "running"
    }


def unknown_image_warnings(answer: Answer) -> list[str]:
    return [warning for warning in answer.json["warnings"] if "it is not known" in warning]


async def test_an_unchanged_file_is_rolled_out_again_when_its_tag_has_moved(tmp_path: Path) -> None:
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        spec = shop().replace("registry.test/web:v1", registry.reference())
        always = spec.replace(registry.reference() + "}", registry.reference() + ", pull_policy: always}")
        assert "pull_policy" in always
        await api.deployed(always)
        assert (await api.deploy(always)).status == 200
        registry.add(image(TWO))
        answer = await api.deploy(always)
        assert (answer.status, answer.json["revision"], unknown_image_warnings(answer)) == (201, 2, [])
        await api.until(lambda: api.deployments.get("shop").status == "ready")
        assert revisions(api) == {2}
        assert (await api.deploy(always)).status == 200
        registry.add(image(ONE))
        assert (await api.deploy(spec)).json["revision"] == 3  # only the pull policy changed, so no replica is replaced
        await api.until(lambda: api.deployments.get("shop").status == "ready")
        assert revisions(api) == {2}


async def test_a_revision_knows_the_processors_of_its_images(tmp_path: Path) -> None:
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        spec = shop().replace("registry.test/web:v1", registry.reference())
        for status in (201, 200):
            assert (await api.deploy(spec)).status == status
            (service,) = api.deployments.record("shop").spec.services.values()
            assert service.image.architectures == (this_platform().architecture,)


async def test_an_unreachable_registry_causes_a_warning_and_no_rollout(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        always = shop().replace("registry.test/web:v1", "127.0.0.1:1/web:v1, pull_policy: always")
        first = await api.deployed(always)
        assert unknown_image_warnings(first)[0].startswith(
            "web: it is not known whether 127.0.0.1:1/web:v1 has changed: "
        )
        assert (await api.deploy(always)).status == 200


async def test_a_restart_replaces_every_replica_and_keeps_their_number(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        await api.deployed(shop(replicas=1))
        assert (await api.zlayer("scale", "shop/web", "2")).code == 0
        before = {replica.allocation for replica in api.deployments.service("shop", "web").instances}
        done = await api.zlayer("restart", "shop/web")
        assert (done.code, done.out) == (0, "shop/web has restarted\n"), done
        service = api.deployments.service("shop", "web")
        assert (service.replicas, service.revision) == (2, 2)
        assert not before & {replica.allocation for replica in service.instances}
        answer = await api.deploy(shop(replicas=1))  # the file is unchanged, so nothing restarts again
        assert (answer.status, answer.json["revision"]) == (200, 2)


def spec_with_image(reference: str, policy: str = "if_not_present", **more: object) -> str:
    """Return `shop` with this image."""
    return shop(**more).replace("registry.test/web:v1", f"{reference}, pull_policy: {policy}")


def running_digest(api: ControlPlane) -> str:
    """Return the digest of the image that `web` runs."""
    return api.deployments.record("shop").spec.services["web"].image.digest


async def push(api: ControlPlane, folder: Path, name: str, made: object) -> str:
    build.write_layout(folder, [made])
    done = await api.zlayer("push", str(folder), name)
    assert done.code == 0, done
    stored = await api.images.find(name)
    assert stored is not None
    return stored.resolved


async def test_a_deploy_keeps_its_image_until_a_newer_one_is_pushed(tmp_path: Path) -> None:
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        spec = spec_with_image(registry.reference())
        await api.deployed(spec)
        first = running_digest(api)
        assert first == await api.images.digest_of(registry.reference())
        moved = registry.add(image(TWO))["v1"]
        assert (await api.deploy(spec)).status == 200
        await api.deployed(spec_with_image(registry.reference(), replicas=1))
        assert running_digest(api) == first
        assert (await api.deploy(spec_with_image(registry.reference(), "always", replicas=1))).status == 201
        assert running_digest(api) == moved
        pushed = await push(api, tmp_path / "pushed", registry.reference(), image(ONE, TWO))
        planned = await api.zlayer("plan", "-", stdin=spec_with_image(registry.reference(), replicas=1).encode())
        assert f"services.web.image: {moved[:19]} → {pushed[:19]}\n" in planned.out
        assert (await api.deploy(spec_with_image(registry.reference(), replicas=1))).status == 201
        assert running_digest(api) == pushed


async def test_a_stored_image_is_deployed_without_its_registry(tmp_path: Path) -> None:
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        await api.images.ensure(registry.reference())
        registry.asked.clear()
        for policy in ("if_not_present", "never"):
            await api.deployed(spec_with_image(registry.reference(), policy))
            assert registry.asked == []
            assert running_digest(api) == next(image.resolved for image in await api.images.list())


async def test_a_restart_uses_the_tags_current_image_unless_same_image_is_given(tmp_path: Path) -> None:
    async with serving(tmp_path) as api:
        async with fake_registry(image(ONE)) as registry:
            await api.deployed(spec_with_image(registry.reference()))
            first, second = running_digest(api), registry.add(image(TWO))["v1"]
            for words in (["restart", "shop/web"], ["restart", "shop"], ["rollout", "restart", "shop"]):
                assert (await api.zlayer(*words, "--same-image")).code == 0
                assert running_digest(api) == first
            done = await api.zlayer("restart", "shop/web")
            assert f"shop/web: image is now {second[:19]} (was {first[:19]})\n" in done.err
            assert running_digest(api) == second
            history = (await api.zlayer("rollout", "history", "shop")).out
            assert f"web.image: {first[:19]} → {second[:19]}" in history
            assert f"+web ({first[:19]})" in history
        done = await api.zlayer("restart", "shop")  # the registry has stopped
        assert (done.code, "it is not known whether" in done.err) == (0, True)
        assert running_digest(api) == second


async def test_undo_returns_to_the_former_image_even_after_restarts_only(tmp_path: Path) -> None:
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        await api.deployed(spec_with_image(registry.reference()))
        first = running_digest(api)
        refused = await api.zlayer("rollout", "undo", "shop")
        assert "no other kept revision was ever rolled out" in refused.err
        assert (await api.zlayer("restart", "shop", "--same-image")).code == 0
        await api.until(lambda: all(revision.good for revision in api.deployments.history("shop")))
        refused = await api.zlayer("rollout", "undo", "shop")
        assert "have the same settings and images" in refused.err
        registry.add(image(TWO))
        assert (await api.zlayer("restart", "shop")).code == 0
        assert (await api.zlayer("rollout", "undo", "shop")).code == 0
        assert running_digest(api) == first


async def test_a_revision_of_an_earlier_release_keeps_its_image_until_a_change(tmp_path: Path) -> None:
    """Revisions of earlier releases have no image digest, and adding one would replace every container."""
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        name = registry.reference()
        await push(api, tmp_path / "one", name, image(ONE))
        await api.admission.admit(parse(spec_with_image(name), source="-", limits=api.deps().spec).require())
        await api.until(lambda: api.deployments.get("shop").status == "ready")
        assert (await api.deploy(spec_with_image(name))).status == 200
        assert (await api.deploy(spec_with_image(name, replicas=1))).status == 201
        assert (revisions(api), running_digest(api)) == ({1}, "")
        pushed = await push(api, tmp_path / "two", name, image(TWO))
        assert (await api.deploy(spec_with_image(name, replicas=1))).status == 201
        assert running_digest(api) == pushed


async def test_jobs_use_the_image_that_a_restart_gives_their_service(tmp_path: Path) -> None:
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        job = f"  migrate:\n    rtype: job\n    image: {{name: {registry.reference()}}}\n"
        assert (await api.deploy(spec_with_image(registry.reference()) + job)).status == 201
        second = registry.add(image(TWO))["v1"]
        assert (await api.zlayer("restart", "shop/web", "--no-wait")).code == 0
        services = api.deployments.record("shop").spec.services
        assert {(service.image.digest, service.restarts) for service in services.values()} == {(second, 1), (second, 0)}


async def test_each_deploy_repeats_a_failed_job(tmp_path: Path) -> None:
    """The new file may repair what made the job fail."""
    job = "  migrate:\n    rtype: job\n    image: {name: registry.test/stuck:v1}\n"
    async with serving(tmp_path) as api:
        assert (await api.deploy(shop() + job)).status == 201
        await api.until(lambda: api.jobs.newest("shop", "migrate") == 1)
        record = await api.tables.jobs.get("shop", "migrate")
        assert record.value is not None
        failed = msgspec.structs.replace(record.value, outcome="failed")
        await api.cache.write(
            api.tables, (api.tables.jobs.compare(record),), (api.tables.jobs.op_put(record.key, failed),)
        )
        assert (await api.deploy(shop(replicas=1) + job)).status == 201
        await api.until(lambda: api.jobs.newest("shop", "migrate") == 2)


async def test_pruning_keeps_the_images_that_revisions_need(tmp_path: Path) -> None:
    """All images of the current and the last good revision are kept, and so is a fresh upload."""
    async with fake_registry(image(ONE)) as registry, serving(tmp_path) as api:
        first = await push(api, tmp_path / "one", "my-app", image(ONE))
        await api.deployed(spec_with_image("my-app"))
        await api.images.ensure(registry.reference())
        await api.deployed(spec_with_image(registry.reference()))
        await push(api, tmp_path / "two", "my-app", image(TWO))
        for _ in range(2):
            assert (await api.zlayer("restart", "shop", "--same-image")).code == 0
        assert (await api.request("POST", "/api/v1/images/prune", {})).json["references"] == []
        assert (await api.zlayer("images", "rm", "my-app")).code == 0
        left = [image.reference for image in await api.images.list()]
        assert left == [registry.reference(), f"docker.io/library/my-app@{first}"]
        refused = await api.zlayer("images", "rm", left[1])
        assert "shop/web could not start again without it, now or after a roll-back" in refused.err
        assert "shop/web could not start again without it" in (await api.zlayer("images", "rm", left[0])).err
        assert (await api.zlayer("down", "shop")).code == 0
        assert (await api.zlayer("images", "prune", "--yes")).code == 0
        assert await api.images.list() == []
