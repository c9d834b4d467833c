"""Real hosts of git repositories in a test's namespaces: OpenSSH with bare repositories, and Gitea."""

import contextlib
import json
import os
import pty
import select
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from rig.cli.git import commit_all, git
from rig.cli.source_apps import write_app
from rig.cli.sshd import PORT, Sshd
from rig.images import NOBODY
from rig.instance import ROOT, Instance
from rig.namespaces import Namespaces
from rig.waiting import wait_until

GITEA = ROOT / "build/gitea/bin/gitea"
QUICK_POLLS = "from zlayer.control.repos import polls_core; polls_core.EVERY_S = polls_core.MAX_BACKOFF_S = 1.0"
HTTPS_PORT, SSH_PORT = 3443, 3022
OWNER, PASSWORD = "acme", "correct-horse-1"
_GIT_SETTINGS = ("-c", "http.sslVerify=false", "-c", "user.name=test", "-c", "user.email=test@example.com")
_SETTINGS = """\
RUN_USER = nobody
WORK_PATH = {folder}
[server]
PROTOCOL = https
HTTP_ADDR = {address}
HTTP_PORT = {https_port}
ROOT_URL = https://{address}:{https_port}/
CERT_FILE = {folder}/cert.pem
KEY_FILE = {folder}/key.pem
START_SSH_SERVER = true
BUILTIN_SSH_SERVER_USER = git
SSH_DOMAIN = {address}
SSH_LISTEN_HOST = {address}
SSH_PORT = {ssh_port}
SSH_SERVER_HOST_KEYS = ssh/host
LFS_START_SERVER = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
"""


class Project:
    """A developer's clone, whose `push` reaches a host."""

    def __init__(self, folder: Path, url: str, remote: str, enter: tuple[str, ...] = ()) -> None:
        """`url`: for zlayer. `remote`: for pushes, which the command `enter` runs."""
        self.folder, self.url, self._remote, self._enter = folder, url, remote, enter
        folder.mkdir(parents=True, exist_ok=True)
        git(folder, "init", "-b", "main")

    def push(self, files: Mapping[str, str] = {}, *, branch: str = "main") -> str:
        """Write and commit the files, push with force, and return the abbreviated commit."""
        write_app(self.folder, files)
        commit_all(self.folder)
        self.push_ref(f"+HEAD:refs/heads/{branch}")
        return self.run("rev-parse", "--short", "HEAD")

    def push_ref(self, refspec: str) -> None:
        self.run("push", "-q", self._remote, refspec)

    def run(self, *words: str) -> str:
        argv = [*self._enter, "git", "-C", str(self.folder), *_GIT_SETTINGS, *words]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()


class SshHost:
    """Bare repositories behind OpenSSH."""

    def __init__(self, sshd: Sshd, address: str) -> None:
        self._sshd, self._address = sshd, address

    def create(self, name: str) -> Project:
        bare = self._sshd.folder / f"{name}.git"
        git(self._sshd.folder, "init", "--bare", "-b", "main", bare.name)
        return Project(self._sshd.folder / "clones" / name, f"ssh://root@{self._address}:{PORT}{bare}", str(bare))

    def allow(self, *keys: str) -> None:
        """Accept only these keys."""
        (self._sshd.folder / "user.pub").write_text("".join(f"{key}\n" for key in keys))

    def delete_branch(self, name: str, branch: str) -> None:
        git(self._sshd.folder / f"{name}.git", "update-ref", "-d", f"refs/heads/{branch}")

    def replace_host_key(self) -> None:
        """sshd reads the file for each connection."""
        argv = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._sshd.folder / "host"]
        subprocess.run(argv, input=b"y\n", check=True, capture_output=True, timeout=20)


@contextlib.contextmanager
def ssh_host(folder: Path, space: Namespaces, address: str = "127.0.0.1") -> Iterator[SshHost]:
    folder.mkdir()
    with Sshd(folder, space=space, address=address) as sshd:
        yield SshHost(sshd, address)


class Gitea:
    """`certificate`: the file that a node must trust."""

    def __init__(self, folder: Path, space: Namespaces, address: str) -> None:
        self._folder, self._space, self.address = folder, space, address
        self.certificate = folder / "cert.pem"

    def call(self, method: str, path: str, body: object = None) -> dict:
        argv = [
            "curl",
            "-fsSk",
            "--noproxy",
            "*",
            "-u",
            f"{OWNER}:{PASSWORD}",
            "-X",
            method,
            "--json",
            json.dumps(body),
        ]
        url = f"https://{self.address}:{HTTPS_PORT}/api/v1{path}"
        done = subprocess.run(self._space.enter([*argv, url]), capture_output=True, text=True, timeout=60, check=True)
        return json.loads(done.stdout or "{}")

    def create(self, name: str, *, is_private: bool = True, by_ssh: bool = False) -> Project:
        made = self.call("POST", "/user/repos", {"name": name, "private": is_private, "default_branch": "main"})
        remote = made["clone_url"].replace("://", f"://{OWNER}:{PASSWORD}@")
        url = made["ssh_url" if by_ssh else "clone_url"]
        return Project(self._folder / "clones" / name, url, remote, tuple(self._space.enter([])))

    def allow(self, name: str, key: str) -> None:
        self.call("POST", f"/repos/{OWNER}/{name}/keys", {"title": "zlayer", "key": key, "read_only": True})

    def create_token(self, name: str) -> str:
        return self.call("POST", f"/users/{OWNER}/tokens", {"name": name, "scopes": ["read:repository"]})["sha1"]

    def revoke_token(self, name: str) -> None:
        self.call("DELETE", f"/users/{OWNER}/tokens/{name}")


@contextlib.contextmanager
def gitea(space: Namespaces, address: str = "127.0.0.1") -> Iterator[Gitea]:
    assert GITEA.exists(), "Gitea is not installed: make setup-long, which needs micromamba"
    with tempfile.TemporaryDirectory(prefix="zt-gitea-", dir="/var/tmp") as name:
        folder = Path(name)
        values = {"folder": folder, "address": address, "https_port": HTTPS_PORT, "ssh_port": SSH_PORT}
        (folder / "app.ini").write_text(_SETTINGS.format(**values))
        (folder / "ssh").mkdir()
        subject = ("-subj", "/CN=gitea", "-addext", f"subjectAltName=IP:{address}")
        key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem")
        for argv in (
            ("openssl", "req", "-x509", *key, *subject, "-out", "cert.pem"),
            ("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "ssh/host"),
            ("cp", str(GITEA), "gitea"),  # `nobody` may not be able to reach the checkout
            ("chown", "-R", f"{NOBODY}:{NOBODY}", "."),
        ):
            subprocess.run(argv, cwd=folder, check=True, capture_output=True, timeout=60)
        user = ("setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
        variables = ("env", "-i", "-C", name, f"HOME={folder}", "USER=nobody", "PATH=/usr/bin:/bin")
        program = space.enter([*user, *variables, f"{folder}/gitea", "-c", f"{folder}/app.ini"])
        account = ("--username", OWNER, "--password", PASSWORD, "--email", "a@example.com")
        for words in (("migrate",), ("admin", "user", "create", *account, "--must-change-password=false")):
            done = subprocess.run([*program, *words], capture_output=True, text=True, timeout=180)
            assert done.returncode == 0, done.stdout + done.stderr
        with (folder / "log.txt").open("w") as log, subprocess.Popen([*program, "web"], stdout=log, stderr=log) as web:
            try:
                wait_until(lambda: _is_listening(space, address), "Gitea to listen", within_s=120)
                yield Gitea(folder, space, address)
            finally:
                web.kill()


def _is_listening(space: Namespaces, address: str) -> bool:
    try:
        space.connect(address, HTTPS_PORT).close()
    except OSError:
        return False
    return True


def type_at_terminal(node: Instance, *words: str, answers: list[tuple[str, object]], code: int = 0) -> str:
    """Run a command at a terminal, and return what it shows. `answers`: a text of each question, in order, with its
    answer, or with a function that gets the output so far and returns the answer."""
    ours, theirs = pty.openpty()
    shown, left, answered_at = "", list(answers), 0
    with subprocess.Popen([*node.command(), *words], cwd=ROOT, stdin=theirs, stdout=theirs, stderr=theirs) as command:
        os.close(theirs)
        try:
            while select.select([ours], [], [], 600)[0]:
                shown += os.read(ours, 4096).decode(errors="replace").replace("\r", "")
                last_line = shown[answered_at:].rpartition("\n")[2]
                if last_line.endswith(": "):
                    assert left, f"an unexpected question:\n{shown}"
                    text, answer = left.pop(0)
                    assert text in last_line, f"expected {text!r}:\n{shown}"
                    answered_at = len(shown)
                    os.write(ours, f"{answer(shown) if callable(answer) else answer}\n".encode())
        except OSError:  # the command has closed the terminal
            command.wait(30)
        finally:
            command.kill()
            os.close(ours)
    print(shown)
    assert (command.returncode, left) == (code, []), shown
    return shown


def find_deploy_key(shown: str) -> str:
    keys = [line for line in shown.splitlines() if line.startswith("ssh-ed25519 ")]
    assert keys, shown
    return keys[0]


def read_repo(node: Instance, name: str) -> dict:
    return json.loads(node.api("GET", f"/api/v1/repos/{name}").body)


def wait_for_run(node: Instance, name: str, commit: str, timeout_s: float = 60) -> dict:
    """Return the repository once a run of this commit has ended."""

    def find_ended() -> dict | None:
        repo = read_repo(node, name)
        run = repo.get("run") or {}
        return repo if run.get("commit", "").startswith(commit) and run["ended_at"] else None

    repo = node.wait(find_ended, f"the run of {commit}", timeout_s)
    print(node.zlayer("repo", "logs", name).stdout)
    return repo
