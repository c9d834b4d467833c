"""The leader's side of one run: answers the messages of its job, and stores what the API's callers may read."""

import asyncio
import hmac
import secrets
from collections.abc import Callable

import msgspec
from msgspec.structs import replace

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.control.repos.access import RepoSecrets
from zlayer.control.repos.deployed import read_deployed
from zlayer.errors import ConflictError, TimedOutError, TooLargeError, UnauthorizedError
from zlayer.model.diagnosis.deploy_command_core import PUSH_USER
from zlayer.model.repos import job
from zlayer.model.repos.address_core import check_branch
from zlayer.model.repos.api import MAX_FILE_BYTES
from zlayer.model.repos.records import Question, RepoRecord, Run, RunLog
from zlayer.security.access import Principal
from zlayer.store import Tables, WatchCache

ANSWER_S = 900.0
MAX_LOG_CHARS = 64 << 10


class RunSession:
    """One run, from the start of its job to its `end`. Methods raise StoreError."""

    def __init__(
        self,
        repo: RepoRecord,
        run: Run,
        tables: Tables,
        cache: WatchCache,
        clock: Clock,
        sealed: RepoSecrets,
        node: str,
    ) -> None:
        self._repo, self._run, self._node = repo, run, node
        self._tables, self._cache, self._clock, self._sealed = tables, cache, clock, sealed
        self.socket = f"zlayer-run-{secrets.token_hex(8)}"
        self.code = secrets.token_hex(16)
        self._token = ""
        self._is_push = run.caller is None
        self._is_planned = False
        self._has_submitted = False
        self._is_held = False
        self._questions = 0
        self._log = RunLog(run=run.number)
        self._stored_log: RunLog | None = None
        self._log_lock = asyncio.Lock()
        self.end: job.End | None = None
        self.changed = Wakeup()  # the job has ended, or has written output

    @property
    def has_begun(self) -> bool:
        """Whether the job has taken its order."""
        return bool(self._token)

    # -- the job's requests --------------------------------------------------------------------------------------------

    def start(self, code: str) -> job.Order:
        """Return the order, only once. Raises UnauthorizedError, SealError."""
        if self._token or not hmac.compare_digest(code.encode(), self.code.encode()):
            raise UnauthorizedError("this is not the code of a run that waits for its job")
        self._token = secrets.token_hex(32)
        repo, run = self._repo, self._run
        if run.switch is not None:
            repo = replace(repo, url=run.switch.url, branch=run.switch.branch)
        return job.Order(
            token=self._token,
            name=repo.name,
            node=self._node,
            is_push=self._is_push,
            is_admin=self._describe_caller().may("admin") and not self._describe_caller().deployments,
            is_first=not repo.is_deployed,
            checks_push=run.checks_push,
            options=run.options,
            access=self._sealed.open_access(repo) if repo.url else None,
            deploy_key=repo.deploy_key,
            branch=repo.branch,
            folder=repo.folder,
            environment=repo.environment,
            file=repo.file,
            hosts=repo.hosts,
            port=repo.port,
            server_host=repo.server_host,
            files=repo.files,
            hidden_env=repo.hidden_env,
            env_file=self._sealed.open(repo, "env_file") if repo.env_file is not None else None,
        )

    def authenticate(self, token: str) -> Principal:
        """Return the rights of the job. Raises UnauthorizedError."""
        if self.end is not None or not self._token or not hmac.compare_digest(token.encode(), self._token.encode()):
            raise UnauthorizedError("this is not the token of a run")
        return self._describe_caller()

    def check_may_deploy(self) -> None:
        """Raise ConflictError unless the job may submit its revision now: a person may have stopped a service since."""
        if not self._is_planned:
            raise ConflictError("the run has shown no plan, so nothing was deployed")
        self._check_not_held()
        self._has_submitted = True

    async def handle(self, message: job.Message) -> str:
        """Return the reply to a message. Raises ZlayerError, which ends the job."""
        match message:
            case job.Output(text=text):
                self.add_output(text)
            case job.Ask():
                return await self._ask(message)
            case job.TrustHost(known_hosts=known_hosts):
                await self._change(lambda repo: replace(repo, known_hosts=known_hosts))
            case job.ShowKey():
                await self._change(lambda repo: replace(repo, is_key_shown=True))
            case job.Fetched():
                await self._note_commit(message)
            case job.Planned():
                await self._bind_name(message)
            case job.Keep():
                await self._keep(message)
            case job.BecomePush():
                self._is_push, self._is_planned = True, False
            case job.End():
                # A push that was held starts again when the hold ends
                self.end = replace(message, state="declined") if self._is_held else message
                self.changed.notify()
        return ""

    # -- the log and the record ----------------------------------------------------------------------------------------

    def add_output(self, text: str) -> None:
        """Append to the log, which keeps its end. `store_log` shows it."""
        whole = self._log.text + text
        cut = max(0, len(whole) - MAX_LOG_CHARS)
        self._log = replace(self._log, text=whole[cut:], dropped=self._log.dropped + cut)

    async def store_log(self) -> None:
        """Write the log if it has changed."""
        async with self._log_lock:
            if (log := self._log) != self._stored_log:
                repo = self._cache.find(self._tables.repos, self._repo.id)
                put = self._tables.repo_logs.op_put(self._repo.id, log)
                if repo.value is not None and await self._cache.write(
                    self._tables, (self._tables.repos.compare(repo),), (put,)
                ):
                    self._stored_log = log

    async def change_run(self, **fields: object) -> None:
        """Change fields of the stored run. Raises ConflictError if it has ended."""
        await self._change(lambda repo: replace(repo, run=replace(repo.run or self._run, **fields)))

    async def _change(self, change: Callable[[RepoRecord], RepoRecord]) -> None:
        def change_own(repo: RepoRecord) -> RepoRecord | None:
            is_own = repo.is_running and repo.run is not None and repo.run.number == self._run.number
            return change(repo) if is_own else None

        changed = await self._cache.update(self._tables, self._tables.repos, (self._repo.id,), change_own)
        if changed is None:
            raise ConflictError("the run has ended")
        self._repo = changed

    # -- single messages -----------------------------------------------------------------------------------------------

    def _describe_caller(self) -> Principal:
        if self._is_push or self._run.caller is None:
            name = self._repo.name.lower()
            return Principal("token", PUSH_USER, ("deployer",), (name,), id=f"repo-{self._repo.id}")
        return msgspec.convert(self._run.caller, Principal, from_attributes=True)

    def _check_not_held(self) -> None:
        deployed = read_deployed(self._cache, self._tables, self._repo, self._clock.now())
        if self._run.caller is not None:
            return
        if deployed is None or deployed.created_at != self._repo.follows:
            self._is_held = True
            raise ConflictError(f"{self._repo.name} was removed meanwhile, so nothing was deployed")
        if deployed.hold is not None:
            self._is_held = True
            raise ConflictError(f"the push waits while {deployed.hold.what}", fix=deployed.hold.fix)

    async def _ask(self, ask: job.Ask) -> str:
        self._questions += 1
        await self.store_log()  # the lines before the question
        question = Question(number=self._questions, text=ask.text, is_yes_no=ask.is_yes_no)
        changed = self._cache.changed(self._tables.repos)
        await self.change_run(question=question, answer=None)
        deadline = self._clock.now() + ANSWER_S
        while self.end is None and (left_s := deadline - self._clock.now()) > 0:
            repo = self._cache.find(self._tables.repos, self._repo.id).value
            run = repo.run if repo is not None else None
            if run is not None and run.question == question and run.answer is not None:
                return run.answer
            await changed.wait(min(left_s, 1.0))
        raise TimedOutError(f"the question got no answer in {ANSWER_S / 60:g} minutes")

    async def _note_commit(self, fetched: job.Fetched) -> None:
        check_branch(fetched.branch)
        attempt = self._repo.attempt
        is_tried = attempt is not None and attempt.commit == fetched.commit and attempt.retry_at is None

        def note(repo: RepoRecord) -> RepoRecord:
            run = replace(repo.run or self._run, commit=fetched.commit, subject=fetched.subject)
            if run.switch is not None:
                return replace(repo, run=run)
            repo = replace(repo, branch=fetched.branch, head=fetched.commit, poll_trouble=None, run=run)
            return self._sealed.with_new_token(repo)

        await self._change(note)
        if self._is_push and is_tried:  # a force push has brought it back since the poll
            self._is_held = True
            raise ConflictError("this commit was tried already")

    async def _keep(self, keep: job.Keep) -> None:
        """A run that has submitted nothing changes nothing, except that it leaves the files of a first ship to edit."""
        if sum(len(text.encode()) for text in keep.files.values()) > MAX_FILE_BYTES:
            raise TooLargeError(f"the written files have more than {MAX_FILE_BYTES >> 10} KiB")

        def change(repo: RepoRecord) -> RepoRecord:
            if not self._has_submitted:
                return repo if repo.is_deployed else replace(repo, files=keep.files)
            if (run := repo.run) is not None and run.switch is not None:
                repo = replace(repo, url=run.switch.url, branch=run.switch.branch, head=run.commit, poll_trouble=None)
                repo = self._sealed.with_new_token(replace(repo, run=replace(run, switch=None)))
            return replace(repo, files=keep.files, hidden_env=keep.hidden_env)

        await self._change(change)

    async def _bind_name(self, planned: job.Planned) -> None:
        repo, name = self._repo, planned.deployment
        if repo.is_bound and name.lower() != repo.name.lower():
            raise ConflictError(
                f"this commit would deploy {name}, and not {repo.name}",
                why="a repository deploys only the name that its first plan has shown",
                fix=f"keep the name; or: zlayer repo rm {repo.name}, and add the repository again",
            )
        if not repo.is_bound:
            self._check_name_is_free(planned)
            await self._change(lambda repo: replace(repo, name=name, is_bound=True))
        self._check_not_held()
        self._is_planned = True

    def _check_name_is_free(self, planned: job.Planned) -> None:
        name = planned.deployment
        for stored in self._cache.snapshot(self._tables.repos).values():
            other = stored.value
            if other.is_bound and other.name.lower() == name.lower():
                source = f"{other.branch} of {other.url}" if other.url else "a pasted compose file"
                raise ConflictError(f"{name} is deployed from {source} already", fix=f"zlayer repo rm {name}")
        if self._cache.find(self._tables.deployments, name.lower()).value is None:
            return
        if not self._repo.url:
            raise ConflictError(f"there is a deployment {name} already", fix="choose another name")
        if not planned.has_own_file:
            raise ConflictError(
                f"there is a deployment {name} already, and the repository has no zlayer.yaml",
                why="zlayer would guess its services again",
                fix="commit the files that `zlayer ship` has written for it, and push. If they are lost, `zlayer ship` "
                "in a clone writes them again",
            )
