"""Answers what users ask of repositories. It writes records, and the leader's loop in follower.py acts on them."""

import secrets
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from zlayer.base.clock import Clock
from zlayer.control.changes import MAX_TRIES, conflict_error
from zlayer.control.problems.kinds_core import Finding
from zlayer.control.repos.access import RepoSecrets, make_deploy_key
from zlayer.control.repos.deployed import read_deployed
from zlayer.control.repos.follow_core import is_listed, next_number
from zlayer.control.repos.requests_core import check_addition, check_env_file, check_paste, find_same, name_folder
from zlayer.control.repos.state_core import describe_repo, describe_run, find_repo_problems
from zlayer.errors import ConflictError, ForbiddenError, NotFoundError, NotServedError, TooLargeError
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.repos.api import (
    MAX_FILE_BYTES,
    AddRequest,
    AnswerRequest,
    PasteRequest,
    RepoView,
    RunOutput,
    RunRequest,
)
from zlayer.model.repos.records import REPOS_EDITION, Caller, RepoRecord, Run, RunLog, Switch
from zlayer.model.security.sealed import Sealer
from zlayer.store import CLUSTER, Tables, WatchCache

MAX_REPOS = 200
MAX_ANSWER_CHARS = 1000
COMPOSE_FILE = "compose.yaml"


class Repos:
    """Every call may raise StoreError, and NotFoundError for an unknown repository."""

    def __init__(
        self, tables: Tables, cache: WatchCache, sealer: Sealer, clock: Clock, *, is_rehearsal: bool = False
    ) -> None:
        self._tables, self._cache, self._clock, self._is_rehearsal = tables, cache, clock, is_rehearsal
        self.sealed = RepoSecrets(tables, sealer)

    # -- reading -------------------------------------------------------------------------------------------------------

    def list(self) -> Sequence[RepoRecord]:
        """Return the repositories by name."""
        return sorted(filter(is_listed, self._read_all()), key=lambda repo: (repo.name.lower(), repo.added_at))

    def find(self, name: str) -> RepoRecord:
        """Return the repository with this ID, or with this name of its deployment."""
        found = [repo for repo in self._read_all() if name.lower() in (repo.id, repo.name.lower())]
        if not found:
            raise NotFoundError(f"{name[:80]} is not deployed from a repository", fix="to list them: zlayer repo ls")
        return max(found, key=lambda repo: (repo.is_bound, repo.added_at))

    def describe(self, repo: RepoRecord) -> RepoView:
        """Return the repository without its secrets."""
        return describe_repo(repo, read_deployed(self._cache, self._tables, repo, self._clock.now()))

    async def read_output(self, repo: RepoRecord, offset: int) -> RunOutput:
        """Return the last run, with its log from `offset` on. The log is never older than the run's state."""
        if repo.run is None:
            raise NotFoundError(f"{repo.name} has had no run")
        log = (await self._tables.repo_logs.get(repo.id)).value
        if log is None or log.run != repo.run.number:
            log = RunLog(run=repo.run.number)
        return RunOutput(
            run=describe_run(repo.run),
            text=log.text[max(0, offset - log.dropped) :],
            next_offset=max(offset, log.dropped + len(log.text)),
            skipped=max(0, log.dropped - offset),
        )

    def find_problems(self) -> Iterator[Finding]:
        """Yield the entries for the list of problems."""
        for repo in self._read_all():
            yield from find_repo_problems(repo, read_deployed(self._cache, self._tables, repo, self._clock.now()))

    # -- writing -------------------------------------------------------------------------------------------------------

    async def add(self, request: AddRequest, caller: Caller) -> RepoRecord:
        """Store a repository, and queue its first run. A repeated addition keeps the deploy key and the written files,
        and may name another branch or token. With other hosts for a removed app, the files are written again. Raises
        InvalidError, ConflictError."""
        address = check_addition(request)

        def decide() -> RepoRecord:
            repo = find_same(self._read_all(), request) or self._create(name_folder(request.name or address.name))
            is_removed = read_deployed(self._cache, self._tables, repo, self._clock.now()) is None
            if is_removed and request.hosts and request.hosts != repo.hosts:  # the written files have the former hosts
                repo = replace(repo, files={}, is_deployed=False)
            if not repo.is_bound and request.environment:
                repo = replace(repo, name=f"{repo.folder}-{request.environment}")
            repo = replace(
                repo,
                environment=request.environment,
                file=request.file,
                hosts=request.hosts,
                port=request.port,
                server_host=request.server_host or repo.server_host,
                new_token=self.sealed.seal(repo.id, "new_token", request.token) if request.token else None,
            )
            switch = None
            if not repo.is_deployed:
                repo = replace(repo, url=request.url, branch=request.branch)
            elif (request.url, request.branch or repo.branch) != (repo.url, repo.branch):
                switch = Switch(request.url, request.branch or repo.branch)
            if address.scheme == "ssh":
                repo = self._with_key(repo, request.url)
            run = RunRequest(options=request.options, env_file=request.env_file)
            return self._with_run(repo, run, caller, checks_push=True, switch=switch)

        return await self._store(decide)

    async def paste(self, request: PasteRequest, caller: Caller) -> RepoRecord:
        """Store a compose file, and queue its run. Raises InvalidError, ConflictError."""
        check_paste(request)

        def decide() -> RepoRecord:
            same = (repo for repo in self._read_all() if not repo.url and repo.name.lower() == request.name.lower())
            repo = next(same, None) or self._create(request.name)
            # Without a deployment, the written zlayer.yaml has the hosts and services of a file that was given up
            is_edit = read_deployed(self._cache, self._tables, repo, self._clock.now()) is not None
            files = {**(repo.files if is_edit else {}), COMPOSE_FILE: request.compose}
            repo = replace(repo, files=files, hosts=request.hosts, server_host=request.server_host)
            repo = replace(repo, is_deployed=repo.is_deployed and is_edit)  # else it would expire when the run ends
            return self._with_run(repo, RunRequest(options=request.options, env_file=request.env_file), caller)

        return await self._store(decide)

    async def deploy(self, repo_id: str, request: RunRequest, caller: Caller) -> RepoRecord:
        """Queue a run of the head. Raises InvalidError, and ConflictError while another run exists."""
        check_env_file(request.env_file)
        return await self._store(lambda: self._with_run(self.find(repo_id), request, caller))

    async def answer(self, repo_id: str, number: int, request: AnswerRequest, caller: Caller) -> None:
        """Give a run the answer to its question. Raises ForbiddenError, ConflictError."""

        def decide() -> RepoRecord:
            repo, run = self._find_own_run(repo_id, number, caller)
            if run.question is None or run.question.number != request.question or run.answer is not None:
                raise ConflictError("the run does not ask this question now")
            answer = request.text[:MAX_ANSWER_CHARS].partition("\n")[0]
            return replace(repo, run=replace(run, answer=answer))

        await self._store(decide)

    async def cancel(self, repo_id: str, number: int, caller: Caller) -> None:
        """End the caller's run, or that of a push, which then waits for a person. A revision that the run has submitted
        stays. Raises ForbiddenError, ConflictError."""

        def decide() -> RepoRecord:
            repo, run = self._find_own_run(repo_id, number, caller, allows_push=True)
            return replace(repo, run=replace(run, is_cancelled=True))

        await self._store(decide)

    async def disconnect(self, repo_id: str) -> None:
        """Deploy no pushes until a person's next run has succeeded. The key, the token and the files stay. Raises
        ConflictError."""

        def decide() -> RepoRecord:
            repo = self.find(repo_id)
            if not repo.url or not repo.is_deployed:
                raise ConflictError(f"{repo.name} follows no repository")
            if repo.is_running:
                raise ConflictError(f"{repo.name} is being deployed", fix="wait for that run, or cancel it")
            return replace(repo, follows=None, is_disconnected=True, poll_trouble=None, poll_trouble_since=0.0)

        await self._store(decide)

    async def remove(self, repo_id: str) -> None:
        """Delete the record with its key and token, which also ends its run. The deployment stays."""
        deletes = (self._tables.repos.op_delete(repo_id), self._tables.repo_logs.op_delete(repo_id))
        await self._cache.write(self._tables, (), deletes)

    def check_served(self) -> None:
        """Raise NotServedError if the cluster cannot follow repositories."""
        if self._is_rehearsal:
            raise NotServedError("a rehearsal deploys from no repository", fix="type this on production")
        if (self._cache.find(self._tables.edition, CLUSTER).value or FIRST_EDITION).edition < REPOS_EDITION:
            raise NotServedError("some nodes have a release before 0.7.0", fix="upgrade them: zlayer node ls")

    # -- parts ---------------------------------------------------------------------------------------------------------

    def _read_all(self) -> Sequence[RepoRecord]:
        return [stored.value for stored in self._cache.snapshot(self._tables.repos).values()]

    def _create(self, folder: str) -> RepoRecord:
        if len(self._read_all()) >= MAX_REPOS:
            raise ConflictError(f"the cluster has {MAX_REPOS} repositories", fix="remove one: zlayer repo ls")
        return RepoRecord(id=secrets.token_hex(6), name=folder, folder=folder, added_at=self._clock.now())

    def _with_key(self, repo: RepoRecord, url: str) -> RepoRecord:
        """Another branch of the repository shares its key, which is at the host already."""
        if repo.key is not None:
            return repo
        sibling = next((one for one in self._read_all() if one.url == url and one.key is not None), None)
        if sibling is None:
            private, public = make_deploy_key()
        else:
            private, public = self.sealed.open(sibling, "key"), sibling.deploy_key
            repo = replace(repo, known_hosts=sibling.known_hosts)
        return replace(repo, key=self.sealed.seal(repo.id, "key", private), deploy_key=public)

    def _with_run(
        self,
        repo: RepoRecord,
        request: RunRequest,
        caller: Caller,
        *,
        checks_push: bool = False,
        switch: Switch | None = None,
    ) -> RepoRecord:
        self.check_served()
        if repo.is_running:
            raise ConflictError(f"{repo.name} is being deployed", fix=f"wait for it: zlayer repo logs -f {repo.name}")
        run = Run(
            number=next_number(repo),
            at=self._clock.now(),
            caller=caller,
            options=request.options,
            checks_push=checks_push or repo.is_disconnected or bool(repo.url and not repo.is_deployed),
            switch=switch,
        )
        env_file = None if request.env_file is None else self.sealed.seal(repo.id, "env_file", request.env_file)
        return replace(repo, run=run, env_file=env_file)

    def _find_own_run(
        self, repo_id: str, number: int, caller: Caller, *, allows_push: bool = False
    ) -> tuple[RepoRecord, Run]:
        repo = self.find(repo_id)
        if repo.run is None or repo.run.number != number or repo.run.is_over:
            raise ConflictError(f"run {number} of {repo.name} has ended", fix=f"zlayer repo logs {repo.name}")
        if repo.run.caller != caller and not (allows_push and repo.run.caller is None):
            raise ForbiddenError("only the caller who has started a run may answer or cancel it")
        return repo, repo.run

    async def _store(self, decide: Callable[[], RepoRecord]) -> RepoRecord:
        table = self._tables.repos
        for _ in range(MAX_TRIES):
            repo = decide()
            guard = table.compare(self._cache.find(table, repo.id))
            try:
                if await self._cache.write(self._tables, (guard,), (table.op_put(repo.id, repo),)):
                    return repo
            except TooLargeError as exc:
                raise TooLargeError(
                    f"the .env and the kept files of {repo.name} are too large",
                    why=f"encrypted and compressed, they may have {MAX_FILE_BYTES >> 10} KiB together",
                    fix="take large values out of the .env, and store them with: zlayer secret set",
                ) from exc
        raise conflict_error("the repository")
