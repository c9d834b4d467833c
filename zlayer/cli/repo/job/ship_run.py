"""The steps of the job: take the order, fetch the commit, run `zlayer ship`, and report the result."""

import os
import posixpath
import shutil
from pathlib import Path

import click

from zlayer.cli.exit import USAGE, run
from zlayer.cli.repo import ship_hooks
from zlayer.cli.repo.job.advice_core import ENV_FILE_NOT_KEPT, NEEDS_PERSON, adapt_fix, advise_value, rename_commands
from zlayer.cli.repo.job.checkout import Checkout
from zlayer.cli.repo.job.errors import FetchFailedError, NeedsPersonError
from zlayer.cli.repo.job.leader import Leader
from zlayer.cli.repo.job.project_files import GivenValues, KeptFiles
from zlayer.cli.repo.job.push_check import check_push
from zlayer.cli.repo.job.review import Review
from zlayer.cli.repo.job.terminal import Terminal
from zlayer.cli.ship.deployed import read_deployed
from zlayer.cli.ship.ship import ship
from zlayer.cli.ship.values.missing_values import MissingValueError
from zlayer.client.api_client import ApiError
from zlayer.errors import ConflictError, ZlayerError
from zlayer.model.repos.job import BecomePush, End, Fetched, Keep, Message, Order
from zlayer.model.repos.records import NO_BUILDER, EndState, Trouble

WORK = Path("/tmp")  # noqa: S108  (of the job's own container)
_PROGRAMS = ("git", "git-lfs", "ssh", "ssh-keyscan", "sh", "basename", "sed", "uname")
_MAX_TEXT_CHARS = 500


def main() -> int:
    """Return 0 once the leader has the result, whatever that is."""
    leader = Leader()
    _limit_programs()
    ship_run = _ShipRun(leader)
    with ship_run.terminal.attached():
        code = run(click.Command("ship", callback=ship_run.execute))
    leader.send(ship_run.describe_end(code))
    return 0


def _limit_programs() -> None:
    """`ship` must not find the machine's docker or buildah, which cannot work in the job."""
    folder = WORK / "bin"
    folder.mkdir()
    for name in _PROGRAMS:
        if found := shutil.which(name, path=f"{os.environ['PATH']}:/usr/bin:/bin"):
            (folder / name).symlink_to(found)
    os.environ["PATH"] = str(folder)


class _ShipRun:
    def __init__(self, leader: Leader) -> None:
        self._leader, self._order = leader, leader.order
        self._folder = WORK / "checkout" / self._order.folder
        self._values: GivenValues | None = None
        self._kept: KeptFiles | None = None
        self._written: dict[str, str] = dict(self._order.files)
        self._review = Review(leader, self._is_committed)
        self._state: EndState | None = None
        self._trouble: Trouble | None = None
        self.terminal = Terminal(leader.send, self._rewrite, can_answer=self._order.options.can_answer)

    def execute(self) -> int:
        """Return the exit code of `ship`. Raises its errors, with advice for a repository."""
        try:
            code = self._ship()
        except click.exceptions.Exit:
            self._state = "declined"
            raise
        except click.UsageError as exc:  # a question without a terminal
            if not self._order.is_push:
                raise
            question = exc.message.partition(" There is no terminal")[0]
            raise self._note_error(NeedsPersonError("the push needs a person's answer", why=question)) from exc
        except ZlayerError as exc:
            raise self._note_error(exc) from exc
        if code == 0:
            self._report_success()
        return code

    def describe_end(self, code: int) -> End:
        """Return the result. `code`: of the command."""
        state = self._state or ("succeeded" if code == 0 else "declined" if code == USAGE else "failed")
        return End(state=state, exit_code=code, trouble=self._trouble, warnings=tuple(self.terminal.warnings))

    def _ship(self) -> int:
        order = self._order
        self._enter(self._folder)
        if order.access is not None:
            Checkout(order, order.access, self._folder, self._send).fetch()
        self._kept = KeptFiles(self._folder, order.files)
        self._values = GivenValues(self._folder, self._locate_env_file(), order.env_file, order.hidden_env, order.name)
        if order.env_file is not None and (order.access is None or not order.is_first):
            self._keep_omitted(self._values)
        context = click.get_current_context()
        own = ship_hooks.ShipHooks(
            is_on_server=True,
            with_values=self._values.present,
            review=self._review.review,
            before_build=self._review.ensure_builder,
            on_lost_builder=self._review.fail_without_builder,
        )
        context.obj |= {"client": self._leader.api, ship_hooks.KEY: own}
        try:
            with ship.make_context("ship", _list_arguments(order), parent=context) as inner:
                return int(ship.invoke(inner))
        finally:
            self._written = self._kept.list_written()
            self._leader.send(Keep(files=self._written, hidden_env=self._values.hidden))

    def _keep_omitted(self, values: GivenValues) -> None:
        """The user of a form has no .env, and types only the new values. A script's file is complete, as for `ship`."""
        order = self._order
        is_pasted, can_ask = order.access is None, order.options.can_answer and not order.options.yes
        if not (is_pasted or can_ask):
            return
        deployed = read_deployed(self._leader.api, order.name, "", "")
        if not deployed.is_running or deployed.origins is None:
            return
        omitted = values.find_omitted(deployed.origins)
        names = ", ".join(omitted)
        question = f"The given .env lacks {names}. Keep the server's value?"
        if omitted and (is_pasted or click.confirm(question, default=True, err=True)):
            values.add(omitted)
            click.echo(f"keeps     the server's value of {names}; to empty one, write NAME= in .env", err=True)

    def _enter(self, folder: Path) -> None:
        """Each run is another sender, so it takes back no value or file that an earlier one has given."""
        folder.mkdir(parents=True, exist_ok=True)
        (home := folder.with_name(".home")).mkdir()
        os.environ["HOME"] = str(home)
        os.chdir(folder)

    def _send(self, message: Message) -> str:
        if isinstance(message, Fetched):
            self._review.branch = message.branch
        return self._leader.send(message)

    def _locate_env_file(self) -> str:
        file = self._order.file
        folder = file if (self._folder / file).is_dir() else posixpath.dirname(file)
        name = f".env.{self._order.environment}" if self._order.environment else ".env"
        return posixpath.normpath(posixpath.join(folder, name))

    def _is_committed(self, path: Path) -> bool:
        return self._kept is not None and os.path.relpath(path, self._folder) in self._kept.committed

    def _rewrite(self, line: str) -> str:
        url = self._order.access.url if self._order.access is not None else ""
        line = line.replace(f"{self._folder}/", "")
        return rename_commands(self._values.hide(line) if self._values is not None else line, self._review.name, url)

    def _note_error(self, error: ZlayerError) -> ZlayerError:
        """Return the error to print."""
        name, is_push = self._review.name, self._order.is_push
        if isinstance(error, FetchFailedError):
            self._trouble = error.trouble
            if self._order.env_file is not None:
                error.fix = f"{error.fix}. {ENV_FILE_NOT_KEPT}" if error.fix else ENV_FILE_NOT_KEPT
            return error
        is_local = not isinstance(error, ApiError)
        code = error.problem_type.rpartition(":")[2] if isinstance(error, ApiError) else error.code
        kept = tuple(self._written) if self._order.access is not None else ()
        fix = adapt_fix(error.fix, code, name, kept, is_push=is_push, is_local=is_local)
        if isinstance(error, MissingValueError):
            fix = advise_value(name)
        if isinstance(error, NeedsPersonError):
            fix = error.fix or f"zlayer repo deploy {name}"
        if is_push and (isinstance(error, NeedsPersonError) or code in (*NEEDS_PERSON, ConflictError.code)):
            self._state = "waiting"
        what, why = (self._rewrite(text)[:_MAX_TEXT_CHARS] for text in (error.what, error.why))
        self._trouble = Trouble(what=what, why=why, code=code)
        if error.what == NO_BUILDER:
            self._trouble = Trouble(what=NO_BUILDER, why=why, fix=fix, is_temporary=True, code=code)
        adapted = ZlayerError(error.what, where=error.where, why=error.why, fix=fix)
        adapted.epilogue = error.epilogue
        return adapted

    def _report_success(self) -> None:
        order, name = self._order, self._review.name
        if order.access is None or self._kept is None or self._values is None:
            return
        if changed := [path for path in self._written if path in self._kept.committed]:
            fix = f"commit the new version: zlayer repo files {name}"
            click.echo(f"warning: this run has changed {', '.join(changed)} only on the server; {fix}", err=True)
        elif self._written and order.is_first:
            files = ", ".join(self._written)
            click.echo(f"kept      {files} on the server. To edit and commit them: zlayer repo files {name}", err=True)
        if order.checks_push:
            self._check_push(self._values.hidden)

    def _check_push(self, hidden_env: str | None) -> None:
        self._leader.send(BecomePush())
        self.terminal.can_answer = False
        env_file, folder = self._locate_env_file(), WORK / "push" / self._order.folder
        folder.parent.mkdir()
        self._folder.rename(folder)
        self._enter(folder)
        context = click.get_current_context()
        values = GivenValues(folder, env_file, None, hidden_env, self._review.name)
        context.obj[ship_hooks.KEY] = ship_hooks.ShipHooks(is_on_server=True, with_values=values.present)
        file = Path(self._order.file) if self._order.file else None
        check_push(self._leader.api, file, self._order.environment, folder.with_name(".home"))


def _list_arguments(order: Order) -> list[str]:
    options = order.options
    words = [f"--env={order.environment}"] if order.environment else []
    if order.is_first or order.access is None:  # afterwards, the deployment file has both
        words += [f"--host={host}" for host in order.hosts]
        if order.port:
            words.append(f"--port={order.port}")
    if options.yes:
        words.append("--yes")
    if options.allows_machine:
        words.append("--allow-machine")
    if options.no_backup:
        words.append("--no-backup")
    words += [f"--leave-volume={name}" for name in options.leave_volumes]
    words += [f"--delete-files={path}" for path in options.delete_files]
    return [*words, "--", order.file] if order.file else words
