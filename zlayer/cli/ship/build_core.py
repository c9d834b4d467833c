"""The command lines of programs that build images. Pure.

Each program writes the image to ARCHIVE in its current folder, as an OCI layout or as `docker save` does. Paths with
colons or commas would be misread there, so only this fixed name is used. `is_plain`: new layers are not compressed,
which saves time for a node that accepts deltas.
"""

import re
from pathlib import Path

import msgspec

ARCHIVE = "image.tar"
LAYOUT = "image"  # a folder in place of ARCHIVE
ID_FILE = "id"
PROGRAMS = ("docker", "podman", "buildah", "nerdctl")  # in order of preference

INSPECT_BUILDER = ("docker", "buildx", "inspect")
INSPECT_CONTEXT = ("docker", "context", "inspect", "--format", "{{.Endpoints.docker.Host}}")  # also shows DOCKER_HOST

_PLAIN = ",compression=uncompressed"
# The host in the stand-in for a database's URL (convert/apps/stand_ins.py), in an error of Prisma or of a resolver
_REACHES_STAND_IN = re.compile(rb"(ENOTFOUND|EAI_AGAIN|server at|host name|resolve host)\W+unset-during-build\.invalid")
_RENDERED_LATER = {  # by a framework's output
    rb"Next\.js|prerendering page": "write `export const dynamic = 'force-dynamic'` in the pages that query it, or in "
    "their layout; with the Pages Router, use getServerSideProps in place of getStaticProps",
    rb"astro|svelte": "write `export const prerender = false` in the pages that query it",
    rb"[Nn]itro|[Nn]uxt": "remove the pages that query it from `prerender` in nuxt.config",
}
# By the command that updates the lock file: the error of an installation that may not change that file
_OLD_LOCK = {
    "pnpm install": rb"ERR_PNPM_(OUTDATED_LOCKFILE|LOCKFILE_CONFIG_MISMATCH)",
    "npm install": rb"`npm ci` can only install packages when",
    "yarn install": rb"Your lockfile needs to be updated|YN0028",
    "bun install": rb"lockfile had changes, but lockfile is frozen",
    "poetry lock": rb"pyproject\.toml changed significantly since poetry\.lock",
}
_DRIVER = re.compile(rb"^Driver:\s+(\S+)", re.MULTILINE)
# Only the containerd image store has this label. Buildx decides by it, too (its driver/docker/driver.go).
_SNAPSHOTTER_LABEL = b"org.mobyproject.buildkit.worker.snapshotter:"
# How buildah and podman refuse syntax that only newer versions know: a flag such as `COPY --link`, or a here-document
_UNKNOWN_FLAG = re.compile(rb'at STEP "([A-Z]+ --[a-z-]+)[^\n]* only supports the ')
_HERE_DOCUMENT = re.compile(rb"STEP \d+/\d+: (RUN|COPY|ADD) [^\n]*<<-?[\"']?[A-Za-z_]")
_UNREAD_HERE_DOCUMENT = re.compile(rb'Unknown instruction: |stat: "/<<')
# How docker's legacy builder fails at `RUN --mount`, at $BUILDPLATFORM, and at --platform with containerd's store
_NEEDS_BUILDKIT = re.compile(
    rb"requires BuildKit|failed to parse platform|does not (?:match|provide) the specified platform"
)
_PUSHED = re.compile(rb"^latest: digest: (sha256:[0-9a-f]{64}) ", re.MULTILINE)
_VERSION = re.compile(rb"^(?:Version: +|buildah version )(\S+)", re.MULTILINE)


class BuildOrder(msgspec.Struct, frozen=True, kw_only=True):
    """What to build. All paths are absolute."""

    name: str  # the name that the image gets in the program's own store
    context: Path
    file: Path
    platforms: tuple[str, ...]  # such as linux/amd64
    target: str = ""
    args: dict[str, str] = {}
    secrets: dict[str, Path] = {}  # files by ID; their paths contain no comma


def build_command(program: str, order: BuildOrder, platform: str, *, is_plain: bool = False) -> list[str]:
    """Return the command that builds the image for one platform. Of docker, it writes ARCHIVE, too."""
    match program:
        case "docker":
            output = f"type=oci,dest={ARCHIVE}{_PLAIN * is_plain}"
            words = ["docker", "buildx", "build", "--progress=plain", "--output", output]
        case "nerdctl":
            words = ["nerdctl", "build", "--progress=plain"]
        case _:
            # In their default format, podman and buildah ignore SHELL and ONBUILD
            words = [program, "build", "--format", "docker", "--layers", "--iidfile", ID_FILE]
    return [*words, *_options(order, platform)]


def needs_store(output: bytes) -> bool:
    """Return whether docker cannot write ARCHIVE while it builds, so that the image must go through its store.

    `output`: that of INSPECT_BUILDER. True without buildx, and for the driver `docker` with Docker's own image store.
    """
    driver = _DRIVER.search(output)
    return driver is None or (driver[1] == b"docker" and _SNAPSHOTTER_LABEL not in output)


def is_legacy_builder(output: bytes, buildkit_variable: str) -> bool:
    """Return whether `docker build` runs without BuildKit. `output`: that of INSPECT_BUILDER."""
    return _DRIVER.search(output) is None or (needs_store(output) and buildkit_variable.lower() in ("0", "false"))


def can_write_layout(output: bytes) -> bool:
    """Return whether docker uses the containerd image store, whose BuildKit is new enough to write LAYOUT. `output`:
    that of INSPECT_BUILDER."""
    driver = _DRIVER.search(output)
    return driver is not None and driver[1] == b"docker" and _SNAPSHOTTER_LABEL in output


def build_into_layout(order: BuildOrder, platform: str, *, is_plain: bool = False) -> list[str]:
    """Return the command with which docker builds the image, and writes the blobs that LAYOUT lacks."""
    output = f"type=oci,tar=false,dest={LAYOUT}{_PLAIN * is_plain}"
    return ["docker", "buildx", "build", "--progress=plain", "--output", output, *_options(order, platform)]


def build_into_store(order: BuildOrder, platform: str) -> list[str]:
    """Return the command that builds the image into docker's store."""
    return ["docker", "build", "--iidfile", ID_FILE, *_options(order, platform)]


def find_pushed_digest(output: bytes) -> str:
    """Return the manifest's digest in the output of `docker push`; empty: there is none."""
    pushed = _PUSHED.search(output)
    return pushed[1].decode() if pushed else ""


def advise_on_syntax(builder: str, version_output: bytes, output: bytes) -> str:
    """Return the advice for a build that failed because buildah or podman is too old; empty for any other failure."""
    if flag := _UNKNOWN_FLAG.search(output):
        syntax = f"a flag of `{flag[1].decode()} …`"
    elif (instruction := _HERE_DOCUMENT.search(output)) and _UNREAD_HERE_DOCUMENT.search(output):
        syntax = f"here-documents (`{instruction[1].decode()} <<EOF`)"
    else:
        return ""
    version = _VERSION.search(version_output)
    named = f"{builder} {version[1].decode(errors='replace')}" if version else f"this {builder}"
    return f"{named} does not know {syntax}: write the step without, or build with Docker: --builder docker"


def advise_on_machine(builder_output: bytes | None, output: bytes, platforms: tuple[str, str], *, is_mac: bool) -> str:
    """Return the advice for a build that failed because this machine lacks buildx or an emulator; empty for any other
    failure. `builder_output`: that of INSPECT_BUILDER, for docker. `platforms`: the image's, and this machine's."""
    is_foreign = b"exec format error" in output.lower()
    is_legacy = builder_output is not None and _DRIVER.search(builder_output) is None
    if is_legacy and (is_foreign or _NEEDS_BUILDKIT.search(output)):
        how = "brew install docker-buildx, and follow its note" if is_mac else "the package docker-buildx(-plugin)"
        return f"install buildx, without which docker uses its legacy builder: {how}"
    if b"qemu: uncaught target signal" in output:
        rosetta = "turn on Rosetta in the builder's virtual machine, or " if is_mac else ""
        return f"a program crashed in the emulation of {platforms[0]}: {rosetta}build on a node: --builder"
    if not is_foreign:
        return ""
    if is_mac:
        return (
            f"turn on the emulation of {platforms[0]} in the builder's virtual machine, or build on a node: --builder"
        )
    return f"install qemu-user-static, which runs programs for {platforms[0]} on {platforms[1]}"


def advise_on_database(output: bytes) -> str:
    """Return the advice for a build that failed because it tried to reach the database; empty for any other failure."""
    if not _REACHES_STAND_IN.search(output):
        return ""
    remedies = (remedy for mark, remedy in _RENDERED_LATER.items() if re.search(mark, output))
    return f"a build cannot reach the database: {next(remedies, 'query it only while the app runs')}"


def find_lock_error(output: bytes) -> bytes:
    """Return the line in which a package manager refuses an outdated lock file, or nothing."""
    errors = re.compile(b"|".join(_OLD_LOCK.values()))
    return next(filter(errors.search, output.split(b"\n")), b"")


def advise_on_lock(output: bytes) -> str:
    """Return the advice for a build that failed because of an outdated lock file; empty for any other failure."""
    command = next((command for command, error in _OLD_LOCK.items() if re.search(error, output)), "")
    return command and f"the lock file is older than the list of packages: type `{command}`, and commit the lock file"


def advise_on_snap(program: str, context: Path, home: Path) -> str:
    """Return the advice for a failed build by a snap that cannot read the context; empty if it can."""
    if context.is_relative_to(home) and not str(context).startswith(f"{home}/."):
        return ""
    return f"the snap of {program} reads only {home}, without its hidden folders: move the project there"


def _options(order: BuildOrder, platform: str) -> list[str]:
    options = ["--platform", platform, "--file", str(order.file), "--tag", order.name]
    options += ["--target", order.target] if order.target else []
    for name, value in order.args.items():
        options += ["--build-arg", f"{name}={value}"]
    for name, file in order.secrets.items():
        options += ["--secret", f"id={name},src={file}"]
    return [*options, str(order.context)]


def export_command(program: str, order: BuildOrder, platform: str, image_id: str) -> list[str]:
    """Return the command that writes ARCHIVE from the program's store. `image_id`: the content of ID_FILE.

    The ID is safer than the name, which another build may have changed. The OCI format would lose HEALTHCHECK.
    """
    match program:
        case "podman":  # `podman push` would write to the virtual machine on macOS
            return ["podman", "save", "--format", "docker-archive", "--output", ARCHIVE, image_id]
        case "buildah":
            return ["buildah", "push", image_id.removeprefix("sha256:"), f"docker-archive:{ARCHIVE}"]
        case "nerdctl":
            return ["nerdctl", "save", "--platform", platform, "--output", ARCHIVE, order.name]
        case _:
            return ["docker", "save", "--output", ARCHIVE, image_id]
