"""What differs on Windows, and on servers without GNU's coreutils."""

import re
import subprocess
import sys
from pathlib import Path

from zlayer.cli.remote.machine_core import INSPECT

ROOT = Path(__file__).parents[4]


def test_git_for_windows_checks_scripts_out_with_line_feeds():
    argv = ["git", "-c", "safe.directory=*", "-c", "core.autocrlf=true", "cat-file", "--filters"]
    assert b"\r" not in subprocess.check_output([*argv, "HEAD:packaging/release/compile.sh"], cwd=ROOT)


def test_without_posix_the_command_names_wsl():
    program = "import sys; sys.modules['posix'] = None; import zlayer.cli.start"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, "WSL" in done.stderr, "Traceback" in done.stderr) == (1, True, False)


def test_free_space_is_read_with_the_options_of_posix():
    line = re.search("report free_mb .*", INSPECT)[0]
    script = (
        f'df() {{ [ "$1" = -Pk ] && printf "head\\n/dev/a 9 9 2049 1%% /\\n"; }}; report() {{ echo "$2"; }}; {line}'
    )
    assert subprocess.check_output(["sh", "-c", script], text=True) == "2\n"
