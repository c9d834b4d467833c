"""Stand-ins for the official images on which `zlayer ship` builds apps without a Dockerfile.

They trust this machine's certificates, so a written Dockerfile needs no line for tests. As in the originals, only the
image of Node.js has a user 1000. Unlike the originals, they all have curl, and Node.js has no C headers.
"""

import hashlib
from dataclasses import replace
from pathlib import Path

from apps.images.catalog import IMAGES, Image
from apps.images.layers import Layer, cache_folder
from apps.images.programs import BASE
from apps.images.publish import write_to_registry

BUNDLE = Path("/etc/ssl/certs/ca-certificates.crt")
TRUSTING = dict.fromkeys(("SSL_CERT_FILE", "PIP_CERT", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"), str(BUNDLE))
NODE_USER = Layer("node-user", (BASE,), script="groupadd -g 1000 node; useradd -m -u 1000 -g node node")

# What the full official images have beyond the slim ones, as far as the tests compile
COMPILERS = Layer(
    "compilers", (BASE,), debian=("g++", "make", "git", "pkg-config", "python3", "libpq-dev", "libmariadb-dev")
)
_RELEASES = ("trixie", "bookworm")  # the stand-in of either is Debian 12


class _WithHeaders(Layer):
    """A layer on which packages such as psycopg2 compile."""

    has_headers = True


class _Debian13(Layer):
    release = "trixie"


# Rails with Sidekiq, and Laravel: no registry of their own is needed
FRAMEWORKS = _Debian13(
    "frameworks-13",
    is_base=True,
    debian=(
        *("rails", "puma", "ruby-pg", "ruby-mysql2", "ruby-sqlite3", "ruby-sidekiq", "tzdata"),
        *("php-cli", "php-pgsql", "php-laravel-framework"),
    ),
)


class _Trust(Layer):
    """A layer whose files are outside of the checkout."""

    @property
    def key(self) -> str:
        return "trust-" + hashlib.sha256(BUNDLE.read_bytes()).hexdigest()[:16]


def write_base(storage: Path, name: str, *, is_gzip: bool = False, has_compilers: bool = False) -> None:
    """Add an image such as node:24-slim, or one of the catalog, to the storage of a docker-registry.

    A language's image also gets the tags that name a release of Debian, and those of the full image. That one has a
    compiler only with `has_compilers`, because the layer takes a minute to build.
    """
    program, version = name.removesuffix("-slim").split(":")
    layers = {
        "node": (
            (_WithHeaders if has_compilers else Layer)(
                "node-headers" if has_compilers else "node", conda=(f"nodejs={version}",)
            ),
            NODE_USER,
        ),
        "python": (_WithHeaders("python", conda=(f"python={version}", "pip")),),
        "golang": (Layer("go", conda=(f"go-nocgo={version}",)),),
        "debian": (),
    }
    if program in layers:
        image = Image((BASE, *layers[program], _make_trust()), env={"LANG": "C.UTF-8", **TRUSTING})
    else:
        image = IMAGES[name]
    if program == "postgres":  # the original's postgresql-common depends on ssl-cert
        certificate = Layer("ssl-cert", image.layers, debian=("ssl-cert",), script="usermod -aG ssl-cert postgres")
        image = replace(image, layers=(*image.layers, certificate))
    _write(storage, name, image, is_gzip=is_gzip)
    slim, full = _list_other_tags(program, version)
    for tag in slim:
        _write(storage, f"{program}:{tag}", image, is_gzip=is_gzip)
    if has_compilers:
        image = replace(image, layers=(BASE, COMPILERS, *image.layers[1:]))
    for tag in full:
        _write(storage, f"{program}:{tag}", image, is_gzip=is_gzip)


def write_frameworks(storage: Path) -> None:
    """Add the image frameworks:13, which has the layer FRAMEWORKS."""
    _write(storage, "frameworks:13", Image((FRAMEWORKS,), env={"LANG": "C.UTF-8"}), is_gzip=False)


def _list_other_tags(program: str, version: str) -> tuple[list[str], list[str]]:
    """Return the further tags of the slim image, and those of the full one."""
    full = [version, *(f"{version}-{release}" for release in _RELEASES)]
    tags = {
        "node": ([f"{version}-{release}-slim" for release in _RELEASES], full),
        "python": ([f"{version}-slim-{release}" for release in _RELEASES], full),
        "golang": (["1-trixie"], []),
        "debian": (["trixie-slim"], []),
    }
    return tags.get(program, ([], []))


def _write(storage: Path, name: str, image: Image, *, is_gzip: bool) -> None:
    IMAGES[own := f"{name}-base"] = image
    try:
        write_to_registry(storage, own, tag=name.partition(":")[2], is_gzip=is_gzip)
    finally:
        del IMAGES[own]


def _make_trust() -> Layer:
    folder = cache_folder() / _Trust("trust").key
    if not (copy := folder / BUNDLE.relative_to("/")).exists():
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(BUNDLE.read_bytes())
    return _Trust("trust", files=str(folder))
