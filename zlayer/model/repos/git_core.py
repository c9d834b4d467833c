"""How git is called for a repository, and what its answers mean. Pure.

The leader's polls and the job of a run share these rules. No secret is in an argument or a variable.
"""

import base64
import hashlib
import re
from collections.abc import Mapping
from urllib.parse import quote

import msgspec

from zlayer.model.repos.address_core import Address, parse_address
from zlayer.model.repos.records import Trouble

PROGRAMS = {"git": "git", "git-lfs": "git-lfs", "ssh": "openssh-client"}  # with their packages in Debian and Ubuntu
LIST_S = 30.0  # for the heads of a repository
SILENT_S = 60  # a transfer that stalls for so long has failed
_COMMIT = re.compile("[0-9a-f]{40}|[0-9a-f]{64}")
TOKEN_USER = "x-access-token"  # noqa: S105  (GitHub, GitLab and Gitea accept any name with a personal token)
_SSH_OPTIONS = (
    *("BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none", "UpdateHostKeys=no", "CheckHostIP=no"),
    *("StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null", "LogLevel=ERROR", "ConnectTimeout=20"),
    f"ServerAliveInterval={SILENT_S // 3}",
)
# The messages of git, OpenSSH and the large hosts, in the C locale
_HOST_KEY = re.compile("Host key verification failed")
_REFUSED = re.compile(
    r"Permission denied|Authentication failed|could not read (Username|Password)|returned error: 40[134]"
    r"|not found|[Aa]ccess denied|does not appear to be a git repository|Cannot find repository|not authorized"
    r"|could not be found|Unauthorized"
)
_NO_BRANCH = re.compile("couldn't find remote ref")
_PROTOCOL = re.compile("transport '.*' not allowed")
_FULL_DISK = re.compile("No space left on device|Disk quota exceeded|Out of diskspace")
_CERTIFICATE = re.compile("certificate verif|SSL certificate problem|certificate subject name")
_NOISE = re.compile(r"Please make sure you have|and the repository exists|Could not read from remote|^(remote:)?\W*$")


class GitAccess(msgspec.Struct, frozen=True, kw_only=True):
    """What git needs to read a repository."""

    url: str
    known_hosts: str = ""
    key: str = ""
    token: str = ""
    authorities: str = ""  # PEM; empty: those of git itself
    proxies: dict[str, str] = {}  # variables such as HTTPS_PROXY

    def __repr__(self) -> str:
        return f"GitAccess({self.url})"


def list_access_files(access: GitAccess) -> dict[str, str]:
    """Return the files that `make_environment` refers to, by name."""
    files = {"key": access.key, "hosts": access.known_hosts, "authorities": access.authorities, "credentials": ""}
    if access.token:
        address = parse_address(access.url)
        login = f"{address.user or TOKEN_USER}:{quote(access.token, safe='')}"
        files["credentials"] = f"https://{login}@{address.authority}\n"
    return files


def make_environment(access: GitAccess, folder: str, path: str, settings: Mapping[str, str] = {}) -> dict[str, str]:
    """Return the variables for git. `folder` has the files of `list_access_files`, and needs no quotes.

    git asks the helper `store` for each host by name, also after a redirect and for submodules and LFS. So the token
    goes only to the host of the address.
    """
    options = " ".join(f"-o {option}" for option in (*_SSH_OPTIONS, f"UserKnownHostsFile={folder}/hosts"))
    config = {
        "credential.helper": f"store --file={folder}/credentials",
        "http.lowSpeedLimit": "1",
        "http.lowSpeedTime": str(SILENT_S),
        **settings,
    }
    variables = {
        **access.proxies,
        "PATH": path,
        "HOME": folder,
        "LC_ALL": "C",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_ALLOW_PROTOCOL": "ssh:https",
        "GIT_SSH_VARIANT": "ssh",
        "GIT_SSH_COMMAND": f"ssh -F none -i {folder}/key {options}",
        "GIT_CONFIG_COUNT": str(len(config)),
    }
    for number, (key, value) in enumerate(config.items()):
        variables |= {f"GIT_CONFIG_KEY_{number}": key, f"GIT_CONFIG_VALUE_{number}": value}
    if access.authorities:
        variables["GIT_SSL_CAINFO"] = f"{folder}/authorities"
    return variables


def read_heads(listing: str) -> dict[str, str]:
    """Return the commits by branch, from the output of `git ls-remote`."""
    pairs = (line.partition("\trefs/heads/") for line in listing.split("\n"))
    return {branch: commit for commit, _, branch in pairs if branch and _COMMIT.fullmatch(commit)}


def read_default_branch(listing: str) -> str:
    """Return the branch that HEAD names, from the output of `git ls-remote --symref`; empty: it names none."""
    match = re.search(r"^ref: refs/heads/(.+)\tHEAD$", listing, re.MULTILINE)
    return match[1] if match else ""


def list_fingerprints(known_hosts: str) -> tuple[str, ...]:
    """Return the type and fingerprint of each key, as `ssh-keygen -l` computes it."""
    found = []
    for line in known_hosts.splitlines():
        _, kind, key, *_ = line.split()
        digest = base64.b64encode(hashlib.sha256(base64.b64decode(key)).digest()).decode().rstrip("=")
        found.append(f"SHA256:{digest} ({kind})")
    return tuple(found)


def has_unknown_host_key(errors: str) -> bool:
    """Return whether ssh has refused the host's key."""
    return bool(_HOST_KEY.search(errors))


def is_refusal(errors: str) -> bool:
    """Return whether the host has refused the key or token, or denies that the repository exists."""
    return bool(_REFUSED.search(errors)) and not has_unknown_host_key(errors)


def explain_failure(errors: str, access: GitAccess, name: str, branch: str) -> Trouble:
    """Return what git's standard error means for the repository of the deployment `name`."""
    address, said = parse_address(access.url), summarize_errors(errors, access)
    if has_unknown_host_key(errors):
        why = "the host was installed again, or another machine answers in its place"
        return Trouble(what=f"{address.host} has another host key", why=why, fix=f"zlayer repo deploy {name}")
    if _FULL_DISK.search(errors):
        return describe_full_disk()
    if _PROTOCOL.search(errors):
        fix = "write an ssh or https address into .gitmodules, and push"
        return Trouble(what="a submodule has neither an ssh nor an https address", why=said, fix=fix)
    if _NO_BRANCH.search(errors):
        return describe_missing_branch(access, name, branch)
    if _CERTIFICATE.search(errors):
        fix = "install its CA on each server (update-ca-certificates), or use the ssh address"
        return Trouble(what=f"the certificate of {address.host} is not trusted", why=said, fix=fix)
    if is_refusal(errors):
        return _describe_refusal(address, access, name, said)
    return Trouble(what=f"{address.host} does not deliver the repository", why=said, is_temporary=True)


def summarize_errors(errors: str, access: GitAccess) -> str:
    """Return the lines of git's standard error that name a cause, as one printable line."""
    lines = [line.strip() for line in errors.splitlines() if not _NOISE.search(line)]
    text = "; ".join(dict.fromkeys(lines[-3:]))
    if access.token:
        text = text.replace(access.token, "***")
    return "".join(char if char.isprintable() else "?" for char in text)[:400]


def describe_missing_branch(access: GitAccess, name: str, branch: str) -> Trouble:
    """Return the trouble for a branch that the repository does not have."""
    fix = f"push it again; or follow another one: zlayer repo add {access.url} --branch BRANCH"
    return Trouble(what=f"the repository of {name} has no branch {branch}", fix=fix)


def describe_silence(access: GitAccess, seconds_s: float) -> Trouble:
    """Return the trouble for a host that accepts a connection, and then hangs."""
    return Trouble(what=f"{parse_address(access.url).host} has not answered in {seconds_s:g} s", is_temporary=True)


def describe_full_disk() -> Trouble:
    """Return the trouble for a server without room for the checkout."""
    fix = "free space there, for example by: zlayer images prune"
    return Trouble(what="the server's disk has no room for the checkout", fix=fix, is_temporary=True)


def describe_missing_programs(node: str, programs: Mapping[str, str]) -> Trouble:
    """Return the trouble for a node that lacks programs. `programs`: with their packages."""
    fix = f"type there: apt-get install -y {' '.join(programs.values())}"
    return Trouble(what=f"{node} lacks {', '.join(programs)}", fix=fix)


def _describe_refusal(address: Address, access: GitAccess, name: str, said: str) -> Trouble:
    again = f"zlayer repo add {access.url} --token"
    if address.scheme == "ssh":
        what = f"{address.host} refuses the deploy key, or has no such repository"
        return Trouble(what=what, why=said, fix=f"zlayer repo deploy {name}, which shows the key")
    if access.token:
        what = f"{address.host} refuses the token, or has no such repository"
        return Trouble(what=what, why=said, fix=f"give one that may read it: {again}")
    return Trouble(what=f"{address.host} has no such public repository", why=said, fix=f"for a private one: {again}")
