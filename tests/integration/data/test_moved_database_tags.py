"""A newer Redis stops no script: a moved tag keeps the running image, and a written version converts a copy."""

import contextlib

import pytest
from integration.data.test_major_upgrades import DATA, UPDATE, Node
from rig.control.control_plane import serving
from rig.node.image_rig import fake_registry, file, image, layer

from zlayer.link import work as w
from zlayer.model.storage.volumes import VolumeUse
from zlayer.node.runtime import ExecResult


def redis(version):
    return image(layer(file("version", version)), Env=[f"REDIS_VERSION={version}"])


class Redis(Node):
    """A node that copies volumes."""

    first_digest = ""

    @property
    def is_upgraded(self):
        has_new_image = self.plane.deployments.record("shop").spec.services["db"].image.digest != self.first_digest
        assert has_new_image == (self.volumes[DATA][0] == "copy")
        return has_new_image

    async def answer(self, call):
        match call:
            case w.CopyVolume():
                self.volumes[call.volume] = ("copy", "rows")
                return None
            case w.RunCommand():
                return ExecResult(1, b"", b"")  # the version of the data is then that of the deployed image
            case w.MeasureVolumes():
                return [VolumeUse(folder="", used_bytes=1 << 20)]
        return await super().answer(call)


@contextlib.asynccontextmanager
async def after_the_tag_moved(tmp_path):
    """Yield the server, its node, and a file that changes the app."""
    async with fake_registry(redis("7.0.15")) as registry, serving(tmp_path) as plane:
        node, path = Redis(plane), tmp_path / "shop.yaml"
        plane.answer = node.answer
        await plane.use_newest_edition()
        text = f"""{{version: v1, deployment: shop, services: {{
          db: {{image: {{name: "{registry.reference()}", pull_policy: always}}, {UPDATE},
            command: {{entrypoint: [redis-server]}}, volumes: [{{name: data, target: /data}}]}},
          web: {{image: {{name: "registry.test/web:1"}}, {UPDATE}}}}}}}"""
        await plane.deployed(text)
        node.first_digest = plane.deployments.record("shop").spec.services["db"].image.digest
        registry.add(redis("7.4.0"))
        path.write_text(text.replace("web:1", "web:2"))
        yield plane, node, path


async def test_a_moved_tag_keeps_its_image_until_a_deploy_with_yes(tmp_path):
    async with after_the_tag_moved(tmp_path) as (plane, node, path):
        plan = await plane.request("POST", "/api/v1/plan", {"spec": path.read_text()})
        assert (plan.json["losses"], "shop/db keeps Redis 7.0" in plan.json["warnings"][-1]) == ([], True)
        for words in (("deploy", str(path)), ("restart", "shop"), ("restart", "shop/db")):
            done = await plane.zlayer(*words)
            assert (done.code, "shop/db keeps Redis 7.0" in done.err + done.out, node.is_upgraded) == (0, True, False)
        assert plane.deployments.record("shop").spec.services["web"].image.name.endswith(":2")
        assert ((await plane.zlayer("deploy", "--yes", str(path))).code, node.is_upgraded) == (0, True)


@pytest.mark.parametrize("options", [(), ("--yes",)])
async def test_a_version_in_the_file_is_upgraded_on_a_copy(tmp_path, options):
    async with after_the_tag_moved(tmp_path) as (plane, node, path):
        name = plane.deployments.record("shop").spec.services["db"].image.name
        digest = await plane.deps().node.images.digest_of(name, None, known=())
        path.write_text(path.read_text().replace(name, f"{name}@{digest}"))
        (loss,) = (await plane.request("POST", "/api/v1/plan", {"spec": path.read_text()})).json["losses"]
        assert (loss["confirmed_by"], "Redis 7.0 → 7.4" in loss["what"]) == ("", True)  # only a terminal is asked
        done = await plane.zlayer("deploy", *options, str(path))
        assert (done.code, "zlayer restore shop/db --undo" in done.err, node.is_upgraded) == (0, True, True)
