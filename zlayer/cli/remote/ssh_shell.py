"""Runs scripts on another machine by ssh. All scripts share one login: ssh's own ControlMaster.

Keys, jump hosts, aliases and known host keys are those of the user's ssh. Host keys are always checked.
"""

import contextlib
import os
import shlex
import subprocess
import tempfile
from pathlib import Path

from zlayer.cli.remote.machine_core import explain_login_failure, remote_error
from zlayer.client.ssh_login import OPTIONS, socket_parent, ssh_command
from zlayer.client.ssh_transport import in_any_shell, parse_ssh_url
from zlayer.errors import ZlayerError

SSH_FAILED = 255  # the exit code of ssh(1) when ssh itself fails
EXIT_TIMEOUT_S = 5.0
_OPTIONS = {
    **OPTIONS,
    "ControlMaster": "auto",
    "ControlPersist": 60,  # seconds; the master process exits then, even if this process was killed
}


class SshShell:
    """The login at `ssh://[USER@]HOST[:PORT]`. Use as a context manager, which ends it."""

    def __init__(self, url: str) -> None:
        """Raises ConfigError."""
        self._address = parse_ssh_url(url)
        self.destination, port, _ = self._address
        self.host = self.destination.rpartition("@")[2]
        self.become_root: tuple[str, ...] = ()  # the command that runs another one as root
        self.typed = shlex.join(["ssh", *(["-p", str(port)] if port else []), self.destination])  # by users
        self._folder = tempfile.TemporaryDirectory(prefix="zl-", dir=socket_parent())  # of mode 0700
        self._options = {**_OPTIONS, "ControlPath": f"{self._folder.name}/login"}

    def __enter__(self) -> "SshShell":
        return self

    def __exit__(self, *_: object) -> None:
        if Path(self._folder.name, "login").exists():
            with contextlib.suppress(subprocess.TimeoutExpired):  # ControlPersist ends it later
                subprocess.run(
                    ssh_command(self._address, self._options, "-O", "exit"),
                    stdin=subprocess.DEVNULL,
                    capture_output=True,
                    timeout=EXIT_TIMEOUT_S,
                    check=False,
                )
        self._folder.cleanup()

    def run(self, script: str, *, text: str = "", file: Path | None = None) -> str:
        """Run a script of sh(1), as root if `become_root` is set, and return its output with its errors.

        `text` or `file`: its standard input. Raises ZlayerError with the script's own message, or that of ssh.
        """
        command = in_any_shell(f"exec 2>&1\n{script}", self.become_root)
        with tempfile.TemporaryFile() as messages, tempfile.TemporaryFile() as source:
            source.write(text.encode())
            source.seek(0)
            with (file or Path(os.devnull)).open("rb") as data:
                # Without start_new_session, so that ssh can ask for a password at the terminal. A file for its
                # messages, because the master process keeps that descriptor open.
                done = subprocess.run(
                    [*ssh_command(self._address, self._options), command],
                    stdin=data if file is not None else source,
                    stdout=subprocess.PIPE,
                    stderr=messages,
                    check=False,
                )
            output = done.stdout.decode(errors="replace")
            if done.returncode == 0:
                return output
            messages.seek(0)
            said = messages.read().decode(errors="replace")
        raise self._error(done.returncode, output, said)

    def _error(self, exit_code: int, output: str, messages: str) -> ZlayerError:
        if exit_code == SSH_FAILED:
            return explain_login_failure(messages, self.host, self.typed, self._address.port)
        # The script writes its errors to its output. So messages are of ssh or the login, such as an expired password.
        return remote_error(output if output.strip() else messages, exit_code, self.host)
