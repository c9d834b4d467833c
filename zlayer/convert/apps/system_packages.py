"""The packages of Debian that an app needs beside those of its base image."""

from collections.abc import Set
from typing import NamedTuple


class _Need(NamedTuple):
    libraries: str  # at run time
    headers: str = ""  # to compile, beyond those of the full official images


# The system packages that a direct or indirect dependency of the app needs
_NEEDS = {
    **dict.fromkeys(("psycopg2", "django-heroku", "psycopg"), _Need("libpq5")),
    "mysqlclient": _Need("libmariadb3"),
    "pycairo": _Need("libcairo2", "libcairo2-dev"),
    "python-ldap": _Need("ldap-utils", "libldap-dev libsasl2-dev"),  # the library's name differs between releases
    "python-magic": _Need("libmagic1"),
    "opencv-python": _Need("libgl1 libglib2.0-0"),
    "weasyprint": _Need("libpango-1.0-0 libpangoft2-1.0-0"),
    "uwsgi": _Need("libxml2 libpcre2-8-0"),  # it links what the full image has
    "prisma": _Need("openssl ca-certificates"),
    "puppeteer": _Need("chromium"),  # its own download has no libraries, and no build for arm64
    "fluent-ffmpeg": _Need("ffmpeg"),
}
_PROGRAMS = {"rsync": "rsync", "make": "make", "curl": "curl ca-certificates"}  # that a command may name
# What a program writes about itself below the user's home folder
_SETTINGS = {"streamlit": (".streamlit",), "chromium": (".config/chromium", ".local/share/pki")}
# Older pins have no wheels, so they are compiled against these
OF_OLD_PYTHON = ("libffi8", "libjpeg62-turbo", "libpq5", "libtiff6", "libwebpmux3", "libwebpdemux2", "libopenjp2-7")
# The names in Nix, as nixpacks.toml and .replit have them
FROM_NIX = {
    **{name: name for name in ("ffmpeg", "imagemagick", "chromium", "ghostscript", "pandoc", "git", "curl", "zip")},
    **dict.fromkeys(("ffmpeg-full", "ffmpeg-headless"), "ffmpeg"),
    "poppler_utils": "poppler-utils",
    "tesseract": "tesseract-ocr",
}


def list_libraries(packages: Set[str], words: Set[str]) -> set[str]:
    """Return what the running app needs. `words`: those of its commands."""
    if {"binary", "psycopg-binary"} & packages:
        packages = packages - {"psycopg"}
    if "ffmpeg-static" in packages:
        packages = packages - {"fluent-ffmpeg"}
    needed = {name for package in packages & _NEEDS.keys() for name in _NEEDS[package].libraries.split()}
    return needed | {name for word in words & _PROGRAMS.keys() for name in _PROGRAMS[word].split()}


def list_disposable(programs: Set[str], home: str) -> tuple[str, ...]:
    """Return the paths that a ship may delete. `programs`: the packages of the app and of Debian."""
    return tuple(f"{home}/{path}" for name, paths in _SETTINGS.items() if home and name in programs for path in paths)


def list_headers(packages: Set[str]) -> set[str]:
    """Return what the installation needs."""
    return {name for package in packages & _NEEDS.keys() for name in _NEEDS[package].headers.split()}
