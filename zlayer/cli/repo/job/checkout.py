"""Fetches the head of the branch, with submodules and LFS. The key and the token are deleted before `ship` starts."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import click
from msgspec.structs import replace

from zlayer.cli.confirm import confirm
from zlayer.cli.repo.job.errors import FetchFailedError
from zlayer.errors import InvalidError
from zlayer.model.repos import git_core
from zlayer.model.repos.address_core import Address, check_branch, parse_address
from zlayer.model.repos.git_core import GitAccess
from zlayer.model.repos.job import MAX_CHECKOUT_BYTES, Fetched, Message, Order, ShowKey, TrustHost
from zlayer.model.repos.records import Trouble, short_commit

FETCH_S = 1200.0
SCAN_S = 10
CHECK_SIZE_S = 1.0
MIN_FREE_BYTES = 256 << 20  # that the services of the server keep
_KEY_TRIES = 10
_MAX_SUBJECT_CHARS = 200
_SETTINGS = {
    "advice.detachedHead": "false",
    "init.defaultBranch": "main",
    "gc.auto": "0",
    "core.packedGitLimit": "128m",  # the job's memory is limited
    "core.bigFileThreshold": "32m",
}
_KEY_PAGES = {
    "github.com": "settings/keys",
    "codeberg.org": "settings/keys",
    "gitlab.com": "-/settings/repository",
}


class _GitFailedError(Exception):
    """Has git's standard error."""


class Checkout:
    """Methods raise FetchFailedError, and the errors of `send`."""

    def __init__(self, order: Order, access: GitAccess, folder: Path, send: Callable[[Message], str]) -> None:
        self._order, self._access, self._folder, self._send = order, access, folder, send
        self._address = parse_address(access.url)
        self._can_ask = order.options.can_answer
        self._keys = Path()
        self._has_shown_key = False

    def fetch(self) -> None:
        """Fill the folder, which is empty."""
        with tempfile.TemporaryDirectory() as keys:
            self._keys = Path(keys)
            self._write_access()
            branch = self._order.branch if self._order.is_push else self._choose_branch(self._list_heads())
            with self._explained(branch):
                self._git("init", "-q")
                self._git("config", "status.showUntrackedFiles", "no")  # the kept files are no change of the commit
                self._git("remote", "add", "origin", self._access.url)
                self._git("fetch", "-q", "--depth=1", "--no-tags", "origin", f"refs/heads/{branch}")
                commit, _, subject = self._git("log", "-1", "--format=%H %s", "FETCH_HEAD").strip().partition(" ")
                subject = "".join(char if char.isprintable() else " " for char in subject[:_MAX_SUBJECT_CHARS])
                self._send(Fetched(branch=branch, commit=commit, subject=subject))
                self._git("checkout", "-q", "-B", branch, commit)
            self._fetch_submodules()
            self._fetch_large_files()
        self._check_size()
        click.echo(f"fetched   {short_commit(commit)} of {branch}: {subject}", err=True)

    # -- access --------------------------------------------------------------------------------------------------------

    def _write_access(self) -> None:
        for name, text in git_core.list_access_files(self._access).items():
            (self._keys / name).touch(0o600)
            (self._keys / name).write_text(text)

    def _list_heads(self) -> str:
        """Return the output of `git ls-remote`, after asking a person for what the host still needs."""
        if self._address.scheme == "ssh" and not self._access.known_hosts:
            self._trust_host()
        tries = 0
        with self._explained(self._order.branch):
            while True:
                try:
                    return self._git(
                        "ls-remote", "--symref", "--", self._access.url, "HEAD", "refs/heads/*", is_listing=True
                    )
                except _GitFailedError as failure:
                    tries += 1
                    if git_core.has_unknown_host_key(str(failure)) and tries == 1:
                        self._trust_host()
                    elif git_core.is_refusal(str(failure)) and self._address.scheme == "ssh" and tries <= _KEY_TRIES:
                        if self._has_shown_key:
                            click.echo(
                                f"{self._address.host} still refuses the key, or has no such repository", err=True
                            )
                        self._ask_for_key(str(failure))
                    else:
                        raise

    def _scan_host(self) -> str:
        """Return a line of known_hosts. One type at a time, because hosts ban a client for many unused connections."""
        host, port = self._address.host, self._address.port or 22
        for kind in ("ed25519", "ecdsa", "rsa"):
            argv = ["ssh-keyscan", "-T", str(SCAN_S), "-t", kind, "-p", str(port), "--", host]
            scan = subprocess.run(argv, capture_output=True, text=True, errors="replace", timeout=FETCH_S, check=False)
            if lines := [line for line in scan.stdout.splitlines() if len(line.split()) == 3 and line[0] != "#"]:
                return f"{lines[0]}\n"
            if "SSH-" not in scan.stdout + scan.stderr:  # the comment with the server's version
                break
        fix = "check the address, and that the server may connect to it"
        why = git_core.summarize_errors(scan.stderr, self._access)
        what = f"{host} does not answer ssh on port {port}"
        raise FetchFailedError(Trouble(what=what, why=why, fix=fix, is_temporary=True))

    def _trust_host(self) -> None:
        address, before, known_hosts = self._address, self._access.known_hosts, self._scan_host()
        (fingerprint,) = git_core.list_fingerprints(known_hosts)
        if not before:
            click.echo(f"{address.host} has the host key {fingerprint}", err=True)
            confirm("Trust it?", yes=self._order.options.yes)
        elif self._can_ask:  # --yes is no answer: another machine may answer in the host's place
            click.echo(f"{address.host} had the host key {git_core.list_fingerprints(before)[0]}", err=True)
            click.echo(f"It now has {fingerprint}. Ask its operator whether that is right.", err=True)
            confirm("Trust the new key?", yes=False)
        else:
            fix = f"type at a terminal, which asks: zlayer repo deploy {self._order.name}"
            raise FetchFailedError(Trouble(what=f"{address.host} has another host key", why=fingerprint, fix=fix))
        self._send(TrustHost(known_hosts=known_hosts))
        self._access = replace(self._access, known_hosts=known_hosts)
        self._write_access()

    def _ask_for_key(self, errors: str) -> None:
        self._send(ShowKey())
        self._has_shown_key = True
        click.echo(f"Add this deploy key, without write access, {_locate_keys(self._address)}:", err=True)
        click.echo(self._order.deploy_key, err=True)
        if not self._can_ask:
            what = f"{self._address.host} refuses the deploy key, or has no such repository"
            why = git_core.summarize_errors(errors, self._access)
            raise FetchFailedError(Trouble(what=what, why=why, fix="add the key above, and repeat the command"))
        click.prompt("Press Enter when it is added", default="", show_default=False, err=True)

    def _choose_branch(self, listing: str) -> str:
        heads = git_core.read_heads(listing)
        if not heads:
            raise FetchFailedError(Trouble(what="the repository is empty", fix="push a commit, and repeat the command"))
        branch = self._order.branch or git_core.read_default_branch(listing)
        if branch not in heads:
            what = f"the repository has no branch {branch}" if branch else "the repository has no default branch"
            why = f"it has {', '.join(sorted(heads)[:10])}"
            raise FetchFailedError(Trouble(what=what, why=why, fix=f"zlayer repo add {self._access.url} --branch NAME"))
        check_branch(branch)
        return branch

    # -- further parts of the commit -----------------------------------------------------------------------------------

    def _fetch_submodules(self) -> None:
        if not (self._folder / ".gitmodules").is_file():
            return
        try:
            self._git("submodule", "-q", "update", "--init", "--recursive", "--depth=1")
        except _GitFailedError as failure:
            errors = str(failure)
            if not git_core.is_refusal(errors) and not git_core.has_unknown_host_key(errors):
                raise FetchFailedError(self._explain(errors, "")) from None
            fix = "a deploy key opens one repository, and a token one host: use https addresses, and --token"
            why = git_core.summarize_errors(errors, self._access)
            raise FetchFailedError(Trouble(what="a submodule cannot be fetched", why=why, fix=fix)) from None

    def _fetch_large_files(self) -> None:
        with self._explained(""):
            inner = []
            if (self._folder / ".gitmodules").is_file():
                inner = self._git("submodule", "-q", "foreach", "--recursive", 'printf "%s\\0" "$PWD"').split("\0")[:-1]
            for folder in (str(self._folder), *inner):
                if self._git("-C", folder, "grep", "-l", "filter=lfs", "--", "*.gitattributes", may_fail=True):
                    self._check_lfs_addresses(folder)
                    self._git("-C", folder, "lfs", "install", "--local", "--skip-repo")
                    self._git("-C", folder, "lfs", "pull")

    def _check_lfs_addresses(self, folder: str) -> None:
        """git-lfs does not obey GIT_ALLOW_PROTOCOL."""
        argv = ("-C", folder, "config", "--blob", "HEAD:.lfsconfig", "-z", "--get-regexp", "url$")
        for entry in self._git(*argv, may_fail=True).split("\0")[:-1]:
            try:
                parse_address(entry.partition("\n")[2])
            except InvalidError as exc:
                what = ".lfsconfig has neither an ssh nor an https address without a password"
                raise FetchFailedError(Trouble(what=what, fix="correct it, and push")) from exc

    # -- running git ---------------------------------------------------------------------------------------------------

    def _explain(self, errors: str, branch: str) -> Trouble:
        return git_core.explain_failure(errors, self._access, self._order.name, branch)

    @contextlib.contextmanager
    def _explained(self, branch: str) -> Iterator[None]:
        try:
            yield
        except _GitFailedError as failure:
            raise FetchFailedError(self._explain(str(failure), branch)) from None

    def _git(self, *words: str, is_listing: bool = False, may_fail: bool = False) -> str:
        """Return the output. Raises _GitFailedError."""
        limit_s = git_core.LIST_S if is_listing else FETCH_S
        env = git_core.make_environment(self._access, str(self._keys), os.environ["PATH"], _SETTINGS)
        deadline, pipe = time.monotonic() + limit_s, subprocess.PIPE
        with subprocess.Popen(
            ["git", *words],
            cwd=self._folder,
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=pipe,
            stderr=pipe,
            process_group=0,
        ) as git:
            try:
                while (streams := _wait_briefly(git)) is None:
                    self._check_size()
                    if time.monotonic() > deadline:
                        raise FetchFailedError(git_core.describe_silence(self._access, limit_s))
            finally:
                if git.poll() is None:
                    os.killpg(git.pid, signal.SIGKILL)
        if git.returncode != 0 and not may_fail:
            raise _GitFailedError(streams[1].decode(errors="replace"))
        return streams[0].decode(errors="replace")

    def _check_size(self) -> None:
        if shutil.disk_usage(self._folder).free < MIN_FREE_BYTES:
            raise FetchFailedError(git_core.describe_full_disk())
        if _measure_bytes(self._folder) > MAX_CHECKOUT_BYTES:
            what = f"the checkout has more than {MAX_CHECKOUT_BYTES >> 30} GiB"
            raise FetchFailedError(Trouble(what=what, fix="remove large files from it, or deploy from CI: docs/ci.md"))


def _wait_briefly(git: "subprocess.Popen[bytes]") -> tuple[bytes, bytes] | None:
    try:
        return git.communicate(timeout=CHECK_SIZE_S)
    except subprocess.TimeoutExpired:
        return None


def _measure_bytes(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):  # git has renamed it
                total += Path(parent, name).lstat().st_size
    return total


def _locate_keys(address: Address) -> str:
    host, path = address.place[0], address.path.strip("/").removesuffix(".git")
    if host in _KEY_PAGES:
        return f"at https://{host}/{path}/{_KEY_PAGES[host]}"
    return f"to {address.name} on {host}"
