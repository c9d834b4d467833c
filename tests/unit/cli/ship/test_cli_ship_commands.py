"""The command lines of the programs that build images.

Their options are documented at docs.docker.com/reference/cli/docker/buildx/build, in podman-build(1), buildah-push(1)
and nerdctl's command reference. nerdctl does not run in the tests.
"""

from pathlib import Path

from zlayer.cli.ship.build_core import BuildOrder, build_command, build_into_store, export_command, needs_store

ORDER = BuildOrder(
    name="zlayer.local/shop/web",
    context=Path("/srv/shop"),
    file=Path("/srv/shop/Dockerfile"),
    platforms=("linux/amd64",),
    target="app",
    args={"A": "b c"},
    secrets={"npm": Path("/tmp/npm")},
)
OPTIONS = (
    "--platform linux/amd64 --file /srv/shop/Dockerfile --tag zlayer.local/shop/web --target app --build-arg A=b c "
    "--secret id=npm,src=/tmp/npm /srv/shop"
)


def test_docker_writes_a_layout_while_it_builds() -> None:
    words = build_command("docker", ORDER, "linux/amd64")
    assert " ".join(words) == f"docker buildx build --progress=plain --output type=oci,dest=image.tar {OPTIONS}"
    assert "A=b c" in words


def test_docker_goes_through_its_store_where_it_cannot_export() -> None:
    own_store = (
        b"Name:   default\nDriver: docker\n\nLabels:\n org.mobyproject.buildkit.worker.moby.host-gateway-ip: a\n"
    )
    assert needs_store(own_store)
    assert needs_store(b"docker: 'buildx' is not a docker command.\n")
    assert not needs_store(own_store + b" org.mobyproject.buildkit.worker.snapshotter: overlayfs\n")
    assert not needs_store(b"Name:          ci\nDriver:        docker-container\nStatus: inactive\n")
    assert " ".join(build_into_store(ORDER, "linux/amd64")) == f"docker build --iidfile id {OPTIONS}"
    assert export_command("docker", ORDER, "linux/arm64", "sha256:1") == [
        "docker",
        "save",
        "--output",
        "image.tar",
        "sha256:1",
    ]


def test_other_programs_build_first_and_export_by_id() -> None:
    assert (
        " ".join(build_command("podman", ORDER, "linux/amd64"))
        == f"podman build --format docker --layers --iidfile id {OPTIONS}"
    )
    assert (
        " ".join(build_command("buildah", ORDER, "linux/amd64"))
        == f"buildah build --format docker --layers --iidfile id {OPTIONS}"
    )
    assert " ".join(build_command("nerdctl", ORDER, "linux/amd64")) == f"nerdctl build --progress=plain {OPTIONS}"
    assert export_command("buildah", ORDER, "linux/arm64", "sha256:1") == [
        "buildah",
        "push",
        "1",
        "docker-archive:image.tar",
    ]
    assert export_command("podman", ORDER, "linux/arm64", "sha256:1")[-3:] == ["--output", "image.tar", "sha256:1"]
    assert export_command("nerdctl", ORDER, "linux/arm64", "") == [
        *("nerdctl", "save", "--platform", "linux/arm64", "--output", "image.tar", ORDER.name)
    ]
