"""Chooses from where CI jobs install this client: a published clone of zlayer, or a wheel in the app's repository."""

import importlib.metadata
import json
import re
import runpy
import sys
import zipfile
from pathlib import Path
from urllib.parse import urlsplit

import click

import zlayer
from zlayer.cli.ship.programs import answer_of
from zlayer.errors import InvalidError

WHEEL = "wheel"
WHEEL_FOLDER = Path(".ci")
_NOTES = ("INSTALLER", "REQUESTED", "direct_url.json", "uv_cache.json")
_COMMIT_FILE = "commit.txt"  # written by packaging/client.py
_CHECKOUT = Path(zlayer.__file__).parents[1]
_URL = re.compile(
    r"(?:git\+)?(?P<url>(?:https?|ssh|git|file)://[^/\s]*/[\w./~+%-]+)(?:@(?P<commit>[\w./-]+))?", re.ASCII
)


def choose_client(answer: str) -> str:
    """Return what pipx installs in a job; empty: unknown. `answer`: the option; empty: ask, if there is a terminal.
    Raises InvalidError."""
    if not answer and sys.stdin.isatty():
        question = f"From where do jobs install zlayer? Type the git URL of your clone, or `{WHEEL}` for a file here"
        answer = click.prompt(question, default=WHEEL, err=True).strip()
    if not answer:
        click.echo("warning: the job does not run until you complete it; or repeat this with --client", err=True)
        return ""
    if answer == WHEEL:
        path = _write_wheel()
        click.echo(f"{path} is written: commit it", err=True)
        return f"./{path.as_posix()}"
    found = _URL.fullmatch(answer)
    if found is None or urlsplit(found["url"]).password:
        fix = f"write e.g. https://github.com/acme/zlayer, without a password; for a private clone: --client {WHEEL}"
        raise InvalidError("--client is no git URL that a job can read", fix=fix)
    return f"git+{found['url']}@{found['commit'] or _find_commit()}#subdirectory=client"


def _find_commit() -> str:
    """Return the commit of this client, so that jobs run the same code."""
    head = answer_of(["git", "-C", str(_CHECKOUT), "rev-parse", "HEAD"]) if (_CHECKOUT / ".git").exists() else None
    if head is not None and head.code == 0:
        return head.output.decode().strip()
    installed = _find_installed()
    origin = json.loads((installed and installed.read_text("direct_url.json")) or "{}")
    if commit := origin.get("vcs_info", {}).get("commit_id"):
        return str(commit)
    if installed and (recorded := installed.read_text(_COMMIT_FILE)):
        return recorded.strip()
    raise InvalidError("this zlayer does not know its commit", fix="add it, or a tag: --client URL@COMMIT")


def _find_installed() -> importlib.metadata.Distribution | None:
    return next(iter(importlib.metadata.distributions(name="zlayer-client")), None)


def _write_wheel() -> Path:
    builder, installed = _CHECKOUT / "packaging" / "client.py", _find_installed()
    if builder.exists():
        return Path(runpy.run_path(str(builder))["build"](WHEEL_FOLDER))
    if installed is None:
        raise InvalidError("this zlayer cannot write a wheel", fix="type this on your laptop, or use --client GIT-URL")
    # The installer has added scripts, bytecode and notes to the wheel's files
    files = [one for one in installed.files or () if one.hash and one.parts[0] != ".." and one.name not in _NOTES]
    info = next(one.parts[0] for one in files if one.name == "METADATA")
    record = "".join(f"{one},{one.hash.mode}={one.hash.value},{one.size}\n" for one in files if one.hash)
    WHEEL_FOLDER.mkdir(exist_ok=True)
    path = WHEEL_FOLDER / f"zlayer_client-{installed.version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as wheel:
        for file in files:
            wheel.writestr(str(file), file.read_binary())
        wheel.writestr(f"{info}/RECORD", f"{record}{info}/RECORD,,\n")
    return path
