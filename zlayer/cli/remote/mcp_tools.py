"""The tools of `zlayer mcp`. Each runs a command in a child process, whose output cannot disturb the protocol.

The agent reads the docstrings of the tools. Its arguments never become options of `zlayer` itself, so it cannot
select another context.
"""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

import click

from zlayer.cli.ship.ship import ship
from zlayer.cli.ship.static.sites import BY_AGENT
from zlayer.errors import InvalidError

RESULT_BYTES = 16_000
HEAD_BYTES = 4_000  # of a longer output; the rest is its end, which has the result or the error
READ_S = 120.0
DEPLOY_S = 3600.0
CALL_S = 50.0  # clients with the TypeScript SDK cancel a call after 60 s
RESULT_KEPT_S = 120.0
GRACE_S = 5.0


class AgentTools:
    """`options`: those of `zlayer` that select the API. `folder`: the project. All tools raise InvalidError."""

    def __init__(self, options: Sequence[str], folder: Path) -> None:
        self._options = options
        self._folder = folder.resolve()
        self._unfinished: dict[tuple[str, ...], _Command] = {}  # by command line

    async def status(self, deployment: str = "") -> str:
        """Show problems with their fixes, services and their URLs; with `deployment`, each of its replicas."""
        return await self._run(["status"], deployment, good=(0, 1))

    async def why(self, target: str) -> str:
        """Explain why something fails or is not served, with the fix, events and the last lines of output.
        `target`: DEPLOYMENT, DEPLOYMENT/SERVICE or a URL."""
        return await self._run(["why"], target)

    async def logs(self, target: str, lines: int = 100, since: str = "", previous: bool = False) -> str:
        """Return the output of DEPLOYMENT, DEPLOYMENT/SERVICE or DEPLOYMENT/SERVICE/REPLICA. `since`: a duration
        such as 5m. `previous`: of the attempt before the last crash."""
        return await self._run(
            ["logs", f"--lines={lines}", *_option("since", since), *["--previous"] * previous], target
        )

    async def explain(self, field: str = "") -> str:
        """Explain a field of zlayer.yaml, such as services.health; without one, list the top level."""
        return await self._run(["spec", "explain"], field)

    async def plan(self, file: str = "zlayer.yaml", env: str = "") -> str:
        """Check a deployment file, and show what a deploy would change. `env`: one of the file's environments. For
        a file that builds images, call `ship` with --dry-run."""
        return await self._run(["plan", *_option("env", env)], self._inside(file), good=(0, 3))

    async def ship(self, path: str = ".", options: list[str] | None = None, accepts_losses: bool = False) -> str:
        """Build the project, deploy it, wait until it is ready, and return its URLs. `path`: its folder or file.
        `options`: words of the command line, such as ["--preview"] or ["--env", "staging"].
        `accepts_losses`: confirm a loss of data for which an earlier call was refused; ask the user first.
        After 50 s, the result is "not finished yet": the work continues, and the same call waits for it."""
        words = [*["--yes"] * accepts_losses, *(options or ())]
        try:
            given, rest, _ = ship.make_parser(click.Context(ship)).parse_args([*words])
        except click.UsageError as exc:
            raise InvalidError(exc.format_message()) from exc
        if rest or isinstance(given.get("file"), str):
            raise InvalidError("`options` has a word that is no option", fix="give the folder or file as `path`")
        return await self._run(["ship", *words], self._inside(path), within_s=DEPLOY_S)

    async def undo(self, deployment: str, revision: int = 0, accepts_losses: bool = False) -> str:
        """Roll back to `revision`, or else to the last different one that worked. Data stays as it is.
        `accepts_losses`: as for `ship`."""
        words = ["rollout", "undo", *_option("to", revision), *["--yes"] * accepts_losses]
        return await self._run(words, deployment, within_s=DEPLOY_S)

    def _inside(self, path: str) -> str:
        if "\0" in path or not (self._folder / path).resolve().is_relative_to(self._folder):
            raise InvalidError(f"{path!r} is not in the project's folder {self._folder}")
        return os.path.relpath(self._folder / path, self._folder)

    async def _run(
        self, words: list[str], argument: str, *, good: Sequence[int] = (0,), within_s: float = READ_S
    ) -> str:
        """Return the command's output. `good`: the exit codes of a command that has done its work."""
        # -P: a folder `zlayer` in the project must not replace the package
        argv = (sys.executable, "-P", "-m", "zlayer", *self._options, *words, "--", *filter(None, [argument]))
        if any("\0" in word for word in argv):
            raise InvalidError("an argument contains a NUL character")
        command = self._unfinished.pop(argv, None) or _Command(argv, self._folder, within_s)
        try:
            await asyncio.wait([command.task], timeout=CALL_S)
        except asyncio.CancelledError:
            command.task.cancel()
            raise
        if not command.task.done():
            self._keep(argv, command)
            raise InvalidError(f"not finished yet: repeat exactly this call to keep waiting\n{command.take_output()}")
        code = command.task.result()
        if code is None:
            raise InvalidError(f"`zlayer {words[0]}` did not end within {within_s:.0f} s")
        if code not in good:
            raise InvalidError(f"exit code {code}\n{command.take_output()}")
        return command.take_output()

    def _keep(self, argv: tuple[str, ...], command: "_Command") -> None:
        """Keep a command for the next equal call. Long after its end, such a call means a new run."""

        def forget() -> None:
            if self._unfinished.get(argv) is command:
                del self._unfinished[argv]

        self._unfinished[argv] = command
        command.task.add_done_callback(lambda _: asyncio.get_running_loop().call_later(RESULT_KEPT_S, forget))


class _Command:
    """A child process that may outlast the call which started it. `task` returns its exit code; None: it timed out."""

    def __init__(self, argv: Sequence[str], folder: Path, within_s: float) -> None:
        self._kept = bytearray()
        self._left_out = 0
        self.task = asyncio.create_task(self._run(argv, folder, within_s), name="command of an agent")

    def take_output(self) -> str:
        """Return at most RESULT_BYTES of the output since the last call."""
        kept, left_out, self._kept, self._left_out = self._kept, self._left_out, bytearray(), 0
        if left_out:
            kept[HEAD_BYTES:HEAD_BYTES] = f"\n[{left_out} bytes are left out]\n".encode()
        return kept.decode(errors="replace")

    async def _run(self, argv: Sequence[str], folder: Path, within_s: float) -> int | None:
        child = await asyncio.create_subprocess_exec(
            *argv,
            cwd=folder,
            env={**os.environ, BY_AGENT: "1"},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
        try:
            async with asyncio.timeout(within_s):
                assert child.stdout is not None  # noqa: S101  # it is a pipe
                while chunk := await child.stdout.read(1 << 16):
                    self._kept += chunk
                    surplus = max(0, len(self._kept) - RESULT_BYTES + 200)
                    del self._kept[HEAD_BYTES : HEAD_BYTES + surplus]
                    self._left_out += surplus
                return await child.wait()
        except TimeoutError:
            return None
        finally:
            _stop(child)


def ship_options() -> str:
    """Return the options of `zlayer ship`, as its help lists them."""
    formatter = click.HelpFormatter(width=200)
    ship.format_options(click.Context(ship, help_option_names=[]), formatter)
    return formatter.getvalue()


def _option(name: str, value: object) -> list[str]:
    return [f"--{name}={value}"] if value else []


def _stop(child: asyncio.subprocess.Process) -> None:
    """End a command whose call was cancelled, with its builder. A cancelled task cannot wait for that."""

    def send(number: int) -> None:
        if child.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, number)

    if child.returncode is None:
        send(signal.SIGTERM)
        asyncio.get_running_loop().call_later(GRACE_S, send, signal.SIGKILL)
