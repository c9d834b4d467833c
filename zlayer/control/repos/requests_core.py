"""Checks the requests that add a repository or a compose file. Pure."""

import re
from collections.abc import Collection, Iterable

from zlayer.convert import deployment_name
from zlayer.errors import InvalidError, TooLargeError
from zlayer.model.repos.address_core import Address, check_branch, is_inner_path, parse_address
from zlayer.model.repos.api import MAX_FILE_BYTES, AddRequest, PasteRequest
from zlayer.model.repos.records import RepoRecord

_NAME = re.compile("[a-z0-9][a-z0-9-]{1,61}[a-z0-9]")
_ENVIRONMENT = re.compile("[A-Za-z0-9][A-Za-z0-9-]{0,62}")
_TOKEN = re.compile(r"[\x21-\x7e]{1,2000}")
_HOST = re.compile(r"[\x21-\x7e\xa1-\U0010ffff]{0,400}")  # `ship` checks the rest
_MAX_HOSTS = 50


def check_addition(request: AddRequest) -> Address:
    """Return the parts of the address. Raises InvalidError."""
    address = parse_address(request.url)
    if request.branch:
        check_branch(request.branch)
    if request.name:
        _check_name(request.name)
    if request.token and address.scheme != "https":
        raise InvalidError("a token needs an https address", fix="leave --token out, or give the https address")
    if request.token and not _TOKEN.fullmatch(request.token):
        raise InvalidError("the token has a space or a character that no token has", fix="copy it again")
    if request.environment and not _ENVIRONMENT.fullmatch(request.environment):
        raise InvalidError("this is not the name of an environment", fix="name one below `environments` of the file")
    if not is_inner_path(request.file):
        raise InvalidError("the file is outside of the repository", fix="give its path from the repository's top")
    if not 0 <= request.port <= 0xFFFF:
        raise InvalidError(f"{request.port} is not a port", fix="give one from 1 to 65535")
    _check_hosts(request.hosts, request.server_host)
    check_env_file(request.env_file)
    return address


def check_paste(request: PasteRequest) -> None:
    """Raises InvalidError."""
    _check_name(request.name)
    _check_hosts(request.hosts, request.server_host)
    check_env_file(request.env_file)
    if not request.compose.strip():
        raise InvalidError("the compose file is empty", fix="paste the text of compose.yaml")
    if len(request.compose.encode()) > MAX_FILE_BYTES // 2:
        raise TooLargeError(f"the compose file has more than {MAX_FILE_BYTES >> 11} KiB", fix="use a repository")


def check_env_file(text: str | None) -> None:
    """Raises TooLargeError."""
    if text is not None and len(text.encode()) > MAX_FILE_BYTES:
        raise TooLargeError(f"the .env has more than {MAX_FILE_BYTES >> 10} KiB", fix="store large values as secrets")


def name_folder(repository: str) -> str:
    """Return the name of the checkout, which is also that of a deployment whose files have none."""
    return deployment_name(repository)


def find_same(repos: Iterable[RepoRecord], request: AddRequest) -> RepoRecord | None:
    """Return the record that an addition repeats: that of the same project and environment, on whichever branch."""
    wanted = parse_address(request.url).place, request.environment, request.file
    for repo in repos:
        is_same = repo.url and (parse_address(repo.url).place, repo.environment, repo.file) == wanted
        if is_same and request.name in ("", repo.folder):
            return repo
    return None


def _check_name(name: str) -> None:
    if not _NAME.fullmatch(name):
        why = "it needs 3 to 63 of a-z, 0-9 and -, with a letter or digit first and last"
        raise InvalidError(f"{name[:70]!r} cannot be the name of a deployment", why=why, fix="choose one like my-shop")


def _check_hosts(hosts: Collection[str], server_host: str) -> None:
    if len(hosts) > _MAX_HOSTS:
        fix = "write the others in the deployment file, or use a wildcard such as *.example.com"
        raise TooLargeError(f"a request can name at most {_MAX_HOSTS} hosts, and this one has {len(hosts)}", fix=fix)
    if not all(map(_HOST.fullmatch, (*hosts, server_host))):
        raise InvalidError("these are not names of hosts", fix="give a name like shop.example.com")
