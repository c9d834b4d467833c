"""`zlayer setup`: installs the distribution's packages that a node needs."""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

import click

from zlayer.cli.confirm import confirm
from zlayer.cli.node.packages import FOR_REPOS, Requirement, install_commands, install_environment, missing_requirements
from zlayer.errors import MissingToolError, PermissionLackingError, ProcessFailedError, TimedOutError, ZlayerError

APT_LOCKS = (Path("/var/lib/dpkg/lock-frontend"), Path("/var/lib/apt/lists/lock"))
APT_WAIT_S = 600.0  # a new server installs its updates at the first boot
EPEL = "; RHEL, Alma and Rocky have restic and isa-l only in the repository EPEL: dnf install -y epel-release"


@click.command()
@click.option("-y", "--yes", is_flag=True, envvar="ZLAYER_AUTO_CONFIRM", help="Do not ask.")
@click.option("--print", "only_print", is_flag=True, help="Print the commands and do nothing.")
@click.option("--unit", is_flag=True, help="Print a systemd unit that runs this zlayer, and do nothing.")
def setup(yes: bool, only_print: bool, unit: bool) -> None:
    """Install the system packages that are missing for a node: show the commands, ask, and run them.

    \b
    Examples:
      zlayer setup --print
      zlayer setup --yes
      zlayer setup --unit > /etc/systemd/system/zlayer.service
    """
    if unit:
        text = Path(__file__).with_name("zlayer.service").read_text()
        click.echo(text.replace("/usr/local/bin/zlayer", _program_path()), nl=False)
        return
    missing = missing_requirements()
    if not missing:
        click.echo("nothing is missing; see also: zlayer doctor")
        return
    needed = [requirement for requirement in missing if requirement not in FOR_REPOS]
    try:
        _offer_installation(missing, yes=yes, only_print=only_print)
    except (ZlayerError, click.UsageError) as exc:
        # A node works without the programs for repositories, so their lack must not end an installation or upgrade
        if needed == missing or (needed and not isinstance(exc, ProcessFailedError)):
            raise
        if needed:
            _run(install_commands(needed))
        names = ", ".join(requirement.name for requirement in missing if requirement in FOR_REPOS)
        why = exc.what if isinstance(exc, ZlayerError) else "there is no terminal to ask"
        click.echo(
            f"warning: `zlayer repo` needs {names}, which this machine lacks: {why}. All other commands work. "
            "Try: install them, or repeat as root: zlayer setup --yes",
            err=True,
        )


def _offer_installation(missing: Sequence[Requirement], *, yes: bool, only_print: bool) -> None:
    """Print the commands that install these packages, ask, and run them. Raises ZlayerError, click.UsageError."""
    commands = install_commands(missing)
    if not commands:
        raise MissingToolError(
            "this distribution's package manager is not known",
            why="neither apt-get nor dnf is here",
            fix=f"install by hand: {', '.join(requirement.name for requirement in missing)}",
        )
    for command in commands:
        click.echo(shlex.join(command))
    if only_print:
        return
    if os.geteuid() != 0:
        raise PermissionLackingError("only root can install packages", fix="sudo zlayer setup")
    confirm("Run these commands?", yes=yes)
    _run(commands)


def _run(commands: Sequence[Sequence[str]]) -> None:
    """Run the commands of a package manager. Raises ProcessFailedError, TimedOutError."""
    for command in commands:
        _wait_for_apt()
        code = subprocess.run(command, check=False, env=install_environment(), stdin=subprocess.DEVNULL).returncode
        if code != 0 and command[1] != "update":  # the installation may succeed although one of the sources fails
            fix = f"see its output above{EPEL if command[0] == 'dnf' else ''}"
            raise ProcessFailedError(f"{shlex.join(command)} exited with {code}", fix=fix)


def _wait_for_apt() -> None:
    """Wait until no other apt-get holds its locks; `apt-get update` would fail at once. Raises TimedOutError."""
    deadline = time.monotonic() + APT_WAIT_S
    for path in filter(Path.exists, APT_LOCKS):
        is_reported = False
        with path.open("r+b") as lock:
            while not _can_lock(lock.fileno()):
                if not is_reported:
                    click.echo(f"waiting for another apt-get, which holds {path}")
                    is_reported = True
                if time.monotonic() > deadline:
                    raise TimedOutError(f"another apt-get holds {path}", fix="zlayer setup, when it has ended")
                time.sleep(0.5)


def _can_lock(file: int) -> bool:
    """Return whether no other process has locked the file."""
    try:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    fcntl.lockf(file, fcntl.LOCK_UN)
    return True


def _program_path() -> str:
    """Return the path of this program as it was called, without resolving links: after an upgrade, the same link leads
    to the new release."""
    path = shutil.which(sys.argv[0])
    return str(Path(path).absolute()) if path else f"{sys.executable} -m zlayer"
