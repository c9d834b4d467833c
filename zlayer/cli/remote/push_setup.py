"""Sets up deploys by push for the project in this folder: the rule, the API's listener, and the job's files."""

import json
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

import click
import msgspec

from zlayer.base.files import write_atomically
from zlayer.cli.connection import connect
from zlayer.cli.project_folder import FILE, read_project
from zlayer.cli.public_address import api_places_from_here
from zlayer.cli.remote.ci_client import WHEEL, WHEEL_FOLDER, choose_client
from zlayer.cli.remote.ci_jobs import FILES, job_definition, warn_of_events
from zlayer.cli.remote.ci_runners import read_processors, warn_of_runners
from zlayer.cli.remote.machine_core import INSPECT, read_inspection
from zlayer.cli.remote.ssh_shell import SshShell
from zlayer.cli.ship.repository import ask_git, find_root, is_ignored
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.client.invitation import Invitation, fetch_authority
from zlayer.client.transport import parse_api_url
from zlayer.errors import ConflictError, InvalidError, TimedOutError, UnreachableError, ZlayerError
from zlayer.model.api import DeploymentDetails, SettingView
from zlayer.model.security.access import NewTrust, TrustRequest

TRUST_PATH = "/api/v1/access/trust"
LISTEN_WAIT_S = 15.0
_POLL_S = 0.25  # polled: the API has no event for a reloaded setting
_SCRIPT_S = 60.0
_BUILD_FILES = ("Dockerfile", ".dockerignore", ".zlayerignore", "zlayer.Dockerfile*", "zlayer_settings.py")
_PUBLIC_HOSTS = {"github": "github.com", "gitlab": "gitlab.com"}
# git-clone(1), "GIT URLS": scheme://[user@]host[:port]/path, or [user@]host:path
_REMOTE = re.compile(r"(?:\w+://)?(?:[^@/]*@)?(?P<host>[^:/]+)(?::\d+/|[:/])/?(?P<path>.+/.+?)(?:\.git)?/?")
_OPEN_API = """cd /etc/zlayer && touch config.yaml || exit 1
[ -z "$(tail -c 1 config.yaml)" ] || echo >>config.yaml
sed -i --follow-symlinks '/^api_listen *:/d' config.yaml && echo 'api_listen: 0.0.0.0' >>config.yaml || exit 1
systemctl reload zlayer
"""
_BY_HAND = "on a server, write `api_listen: 0.0.0.0` into /etc/zlayer/config.yaml, type `systemctl reload zlayer`"


def set_up_project(asked: TrustRequest, client_source: str) -> None:
    """Complete the request from the project, and make its pushes deploy. Repeating it is harmless.

    Raises click.UsageError without a terminal or a project, and ZlayerError, also if the API's port does not answer.
    """
    folder, project = Path.cwd(), read_project(Path())
    if not sys.stdin.isatty() or project is None:
        missing = "argument 'OWNER/NAME'" if not asked.repository else "option '--deployment'"
        raise click.UsageError(f"Missing {missing}. It may be left out only at a terminal, beside a {FILE}.")
    root, client = find_root(folder), connect()
    deployment = client.get(deployment_path(asked.deployment or project.deployment), DeploymentDetails).name
    file = _choose_file(root, asked, deployment)
    request = msgspec.structs.replace(
        asked,
        repository=asked.repository or _find_repository(folder, asked),
        deployment=deployment,
        branch=asked.branch or _find_branch(folder),
        workflow=file.name if asked.provider == "github" else "",
    )
    click.echo(f"Pushes to {request.branch} of {request.repository} will deploy {deployment}.", err=True)
    _check_file(file, folder, root, request)
    _open_api(client)
    source = choose_client(client_source or WHEEL)
    processors = read_processors(client)
    created = _add_rule(client, request)
    warn_of_events(created)
    warn_of_runners(created, processors)
    _write_job(file, _in_folder(job_definition(created, source, processors), folder, root))
    _check_port(created)
    paths = [_show(file), FILE, *([source.removeprefix("./")] if source.startswith(f"./{WHEEL_FOLDER}") else [])]
    paths += _list_uncommitted_builds(folder)
    force = " -f" if any(is_ignored(folder, path) for path in paths) else ""
    click.echo(f"next: git add{force} {shlex.join(paths)} && git commit -m 'Deploy by push' && git push", err=True)


def _list_uncommitted_builds(folder: Path) -> list[str]:
    """Return the new or changed files that the job's builds need: those that `zlayer ship` writes, and Dockerfiles."""
    patterns = [f":(glob)**/{name}" for name in _BUILD_FILES]
    paths = ask_git(folder, "ls-files", "-z", "--others", "--modified", "--exclude-standard", "--", *patterns) or []
    return sorted({path for path in paths if (folder / path).is_file()})


def _show(file: Path) -> str:
    """Return a path in the repository as it is typed in this folder."""
    up = next(count for count, folder in enumerate((Path.cwd(), *Path.cwd().parents)) if file.is_relative_to(folder))
    return "../" * up + file.relative_to((Path.cwd(), *Path.cwd().parents)[up]).as_posix()


def _ask_git_for_line(folder: Path, *words: str) -> str:
    return "".join(ask_git(folder, *words) or ()).strip()


def _find_repository(folder: Path, asked: TrustRequest) -> str:
    """Return OWNER/NAME of the remote at the provider. No message has the remote's URL, which may contain a token."""
    remotes = sorted(_ask_git_for_line(folder, "remote").split(), key=lambda name: name != "origin")
    for remote in remotes:
        found = _REMOTE.fullmatch(_ask_git_for_line(folder, "remote", "get-url", remote))
        # An alias of ~/.ssh/config, such as github-work, usually has the provider's name
        if found is not None and (asked.issuer or asked.provider in found["host"].lower().split(".")[0]):
            return found["path"]
    raise InvalidError(
        f"this folder has no git remote at {_PUBLIC_HOSTS[asked.provider]}",
        fix=f"push the project there first, or name it: zlayer access trust add {asked.provider} OWNER/NAME",
    )


def _find_branch(folder: Path) -> str:
    """Return the remote's default branch, so that a feature's branch does not become production's."""
    if default := _ask_git_for_line(folder, "symbolic-ref", "-q", "--short", "refs/remotes/origin/HEAD"):
        return default.partition("/")[2]
    branches = _ask_git_for_line(folder, "for-each-ref", "--format=%(refname:short)", "refs/heads").split()
    usual = [name for name in ("main", "master") if name in branches]
    if not usual and len(branches) > 1:
        raise InvalidError("it is unclear which branch deploys", fix="name it with --branch")
    return (usual or branches or ["main"])[0]


def _choose_file(root: Path, asked: TrustRequest, deployment: str) -> Path:
    """Return the job's file. Another workflow with the usual name stays."""
    usual = root / FILES[asked.provider]
    if asked.provider != "github":
        return usual
    if asked.workflow:
        return usual.with_name(Path(asked.workflow).name)
    is_other = usual.exists() and not usual.read_bytes().startswith(f"name: deploy {deployment.lower()}\n".encode())
    return usual.with_name(f"deploy-{deployment.lower()}.yml") if is_other else usual


def _check_file(file: Path, folder: Path, root: Path, request: TrustRequest) -> None:
    """Stop before anything is changed if the job would have to be adapted: GitLab has one file for all jobs."""
    printing = f"zlayer access trust add {request.provider} {request.repository} --deployment {request.deployment}"
    has_others = file.exists() and f"deploy {request.deployment.lower()}:".encode() not in file.read_bytes()
    if request.provider == "gitlab" and (has_others or folder != root):
        what = f"{file.name} exists already" if has_others else "the project is not at the top of its repository"
        raise ConflictError(what, fix=f"{printing} prints the job, which you can adapt")


def _write_job(file: Path, text: str) -> None:
    """Write the job's file. One with other content is replaced only after a yes."""
    is_different = file.exists() and file.read_bytes().replace(b"\r\n", b"\n") != text.encode()
    if is_different and not click.confirm(f"{_show(file)} differs from the job for this server. Replace it?", err=True):
        click.echo(f"{_show(file)} stays. Compare it with this job:", err=True)
        click.echo(text, nl=False)
        return
    file.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(file, text.encode(), mode=0o644)
    click.echo(f"{_show(file)} is written", err=True)


def _in_folder(workflow: str, folder: Path, root: Path) -> str:
    """Return the workflow for a project in a folder of its repository."""
    if folder == root:
        return workflow
    defaults = f"defaults: {{run: {{working-directory: {json.dumps(folder.relative_to(root).as_posix())}}}}}\n"
    return workflow.replace("\njobs:\n", f"\n{defaults}jobs:\n", 1)


def _read_listener(client: ApiClient) -> SettingView:
    return next(one for one in client.get("/api/v1/settings", list[SettingView]) if one.name == "api_listen")


def _open_api(client: ApiClient) -> None:
    """Let the server serve its API to other machines, if it does not yet and the user agrees."""
    if _read_listener(client).value:
        return
    where = client.transport.where.partition(",")[0]
    question = "Jobs need the API on port 3669/tcp, where every change needs a token. Open it on the server?"
    if not click.confirm(question, err=True):
        raise ConflictError("nothing was changed", why="without that port, no job reaches the server")
    try:
        if client.is_remote:
            _run_by_ssh(where)
        else:
            subprocess.run(["sh", "-c", _OPEN_API], stdin=subprocess.DEVNULL, timeout=_SCRIPT_S, check=True)
    except (ZlayerError, subprocess.SubprocessError) as exc:
        why = exc.what if isinstance(exc, ZlayerError) else "that needs root, and zlayer as a service of systemd"
        raise ConflictError("the API could not be opened", why=why, fix=f"{_BY_HAND}, and repeat this") from exc


def _run_by_ssh(url: str) -> None:
    with SshShell(url) as shell:
        if read_inspection(shell.run(INSPECT)).root == "sudo":
            shell.become_root = ("sudo", "-n")
        shell.run(_OPEN_API)


def _add_rule(client: ApiClient, request: TrustRequest) -> NewTrust:
    """Return the rule with the API's addresses, which appear a moment after a reload. A repeated rule is the same."""
    deadline = time.monotonic() + LISTEN_WAIT_S
    while not (created := client.send("POST", TRUST_PATH, request, NewTrust)).places:
        if time.monotonic() > deadline:
            raise TimedOutError("the server does not open its API", fix="on the server: zlayer config check")
        time.sleep(_POLL_S)
    return msgspec.structs.replace(created, places=api_places_from_here(created.places, client.transport.where))


def _check_port(created: NewTrust) -> None:
    """Connect as a job does. Raises UnreachableError with the firewall's rule."""
    host, port = parse_api_url(created.places[0])
    rule = f"allow {port}/tcp in your provider's firewall, and in the server's, for example: ufw allow {port}/tcp"
    server = Invitation(hosts=created.places, ca_fingerprint=created.ca_fingerprint, token="", cluster=created.cluster)
    try:
        fetch_authority(server)
    except UnreachableError as exc:
        raise UnreachableError(
            f"the files are written, but jobs cannot reach {host} at port {port}",
            why=exc.why or exc.what,
            fix=f"{rule}. Then repeat this command",
        ) from exc
    click.echo(f"Port {port} answers from here. If a firewall admits only you: {rule}", err=True)
