"""Entry point of `zlayer`. Answers `zlayer --help` and shell completion without importing click, which takes over 0.1 s
on a slow CPU.
"""

import gc
import sys

from zlayer.cli.first_page import TEXT, WIDTH

try:
    import posix  # the part of `os` that needs no import of 3 ms; the release starts Python without `os`
except ImportError:
    sys.exit("zlayer needs Linux or macOS. On Windows, type `wsl --install`, and install zlayer in WSL.")


def main() -> None:
    """Run the command line. At a terminal narrower than the prepared page, click formats `--help`."""
    if sys.argv[1:] == ["--help"] and _terminal_width() >= WIDTH and _write_help():
        posix._exit(0)  # nothing is open or buffered, and the interpreter's own end takes 2 ms
    if sys.argv[1:2] == ["--names"]:
        from zlayer.cli.completion.live_names import main as print_names

        print_names("".join(sys.argv[2:3]), sys.argv[3:])
        return
    gc.disable()  # imports create no garbage; `zlayer.cli.main` enables it again before a command runs
    from zlayer.cli.main import main as run

    run()


def _terminal_width() -> int:
    try:
        return int(posix.environ.get(b"COLUMNS", b"")) or WIDTH
    except ValueError:
        try:
            return posix.get_terminal_size(1).columns or WIDTH
        except OSError:
            return WIDTH


def _write_help() -> bool:
    """Write the page, and return whether that worked. If not, the normal command reports the error."""
    try:
        return posix.write(1, TEXT.encode()) > 0
    except OSError:
        return False
