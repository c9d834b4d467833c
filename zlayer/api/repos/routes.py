"""Routes for deploys from repositories, and of pasted compose files. Both run `zlayer ship` on the leader."""

import asyncio
from typing import Annotated, Any

import msgspec
from litestar import Controller, Request, delete, get, post
from litestar.params import FromPath, JSONBody, QueryParameter

from zlayer.api.auth.authorization import (
    check_deployment,
    check_may_consent,
    check_role_of,
    limits_of,
    no_token_error,
    visible_to,
)
from zlayer.api.auth.callers import log_write, principal_of
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.control.repos.requests import Repos
from zlayer.errors import NotFoundError, NotServedError, ZlayerError
from zlayer.link.work import FindMissingPrograms
from zlayer.model.builds import may_build
from zlayer.model.node import NodeRecord
from zlayer.model.repos.api import AddRequest, AnswerRequest, KeptFiles, PasteRequest, RepoView, RunOutput, RunRequest
from zlayer.model.repos.git_core import PROGRAMS, describe_missing_programs
from zlayer.model.repos.records import Caller, RepoRecord, ShipOptions

AnyRequest = Request[Any, Any, Any]
_DEPLOYER = {"role": "deployer", "scope": "own"}
_ADMIN = {"role": "admin", "scope": ""}  # without a scope, a limited caller is refused
_CHECK_S = 5.0


class RepoRoutes(Controller):
    """`/api/v1/repos`. `repo` is the name of the deployment, or the repository's ID."""

    path = "/api/v1/repos"
    tags = ["Repositories"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "reader", "scope": "own"}  # noqa: RUF012

    @get(responses=problems())
    async def list_repos(self, deps: Deps, request: AnyRequest) -> list[RepoView]:
        """List the repositories and pasted compose files, by the name of their deployment."""
        repos, is_visible, is_limited = _repos_of(deps), visible_to(request), bool(limits_of(request))
        own = (repo for repo in repos.list() if is_visible(repo.name) and (repo.is_bound or not is_limited))
        return [repos.describe(repo) for repo in own]

    @post(status_code=202, responses=problems(400, 409, 413, 415), opt=_ADMIN)
    async def add_repo(self, data: JSONBody[AddRequest], deps: Deps, request: AnyRequest) -> RepoView:
        """Deploy a branch with the caller's rights, and after that each push to it.

        Whoever can push runs commands as root on the builder. Follow the run at `output`, and answer its questions.
        Repeat the request to change the token or the branch.
        """
        repos = _repos_of(deps)
        repo = await repos.add(data, _describe_caller(request, data.options))
        log_write(request, "add-repo", repo.name, url=repo.url)
        return msgspec.structs.replace(repos.describe(repo), warnings=await _check_nodes(deps))

    @post("/pasted", status_code=202, responses=problems(400, 409, 413, 415), opt={"role": "operator", "scope": ""})
    async def paste_compose(self, data: JSONBody[PasteRequest], deps: Deps, request: AnyRequest) -> RepoView:
        """Deploy a compose file that needs no other files, with the caller's rights. Follow the run at `output`."""
        repos = _repos_of(deps)
        repo = await repos.paste(data, _describe_caller(request, data.options))
        log_write(request, "paste-compose", repo.name)
        return repos.describe(repo)

    @get("/{repo:str}", responses=problems(404))
    async def get_repo(self, repo: FromPath[str], deps: Deps, request: AnyRequest) -> RepoView:
        """Read one repository, with its last run."""
        return _repos_of(deps).describe(_find_repo(repo, deps, request))

    @delete("/{repo:str}", responses=problems(404), opt=_ADMIN)
    async def remove_repo(self, repo: FromPath[str], deps: Deps, request: AnyRequest) -> None:
        """Stop following a repository, and delete its key, token and kept files. The deployment stays."""
        found = _find_repo(repo, deps, request)
        await _repos_of(deps).remove(found.id)
        log_write(request, "remove-repo", found.name)

    @post("/{repo:str}/disconnect", status_code=204, responses=problems(404, 409), opt=_ADMIN)
    async def disconnect_repo(self, repo: FromPath[str], deps: Deps, request: AnyRequest) -> None:
        """Deploy no more pushes, but keep the key, token and files. An admin's next successful run undoes this."""
        found = _find_repo(repo, deps, request)
        await _repos_of(deps).disconnect(found.id)
        log_write(request, "disconnect-repo", found.name)

    @get("/{repo:str}/files", responses=problems(404), opt=_DEPLOYER)
    async def get_files(self, repo: FromPath[str], deps: Deps, request: AnyRequest) -> KeptFiles:
        """Return the files that `ship` has written, and that the repository lacks.

        A pasted compose file may contain passwords, so it needs an operator without a limit.
        """
        found = _find_repo(repo, deps, request)
        _check_may_paste(found, request)
        return KeptFiles(files=found.files)

    @get("/{repo:str}/output", responses=problems(400, 404))
    async def get_output(
        self, repo: FromPath[str], deps: Deps, request: AnyRequest, offset: Annotated[int, QueryParameter(ge=0)] = 0
    ) -> RunOutput:
        """Read the last run with its question, and its output from `offset` on, in characters."""
        return await _repos_of(deps).read_output(_find_repo(repo, deps, request), offset)

    @post("/{repo:str}/runs", status_code=202, responses=problems(400, 404, 409, 413, 415), opt=_DEPLOYER)
    async def start_run(
        self, repo: FromPath[str], data: JSONBody[RunRequest], deps: Deps, request: AnyRequest
    ) -> RepoView:
        """Deploy the head of the branch with the caller's rights. 409 while another run exists."""
        repos, found = _repos_of(deps), _find_repo(repo, deps, request)
        _check_may_paste(found, request)
        if not found.is_deployed and found.url:  # only an admin decides that pushes are followed
            check_role_of(request, "admin", f"finish the addition of {found.name}")
        if found.is_disconnected:
            check_deployment(request, None)
            check_role_of(request, "admin", f"connect {found.name} again")
        started = await repos.deploy(found.id, data, _describe_caller(request, data.options))
        log_write(request, "deploy-repo", found.name)
        return repos.describe(started)

    @post(
        "/{repo:str}/runs/{run:int}/answer", status_code=204, responses=problems(400, 404, 409, 413, 415), opt=_DEPLOYER
    )
    async def answer_question(
        self, repo: FromPath[str], run: FromPath[int], data: JSONBody[AnswerRequest], deps: Deps, request: AnyRequest
    ) -> None:
        """Answer the question of the caller's own run. A yes holds only for the plan that the run has shown."""
        found = _find_repo(repo, deps, request)
        await _repos_of(deps).answer(found.id, run, data, _describe_caller(request))
        log_write(request, "answer-repo", found.name, run=run)

    @post("/{repo:str}/runs/{run:int}/cancel", status_code=204, responses=problems(404, 409), opt=_DEPLOYER)
    async def cancel_run(self, repo: FromPath[str], run: FromPath[int], deps: Deps, request: AnyRequest) -> None:
        """End the caller's own run, or that of a push. A revision that it has submitted stays."""
        found = _find_repo(repo, deps, request)
        await _repos_of(deps).cancel(found.id, run, _describe_caller(request))
        log_write(request, "cancel-repo", found.name, run=run)


def _repos_of(deps: ServerDeps) -> Repos:
    if deps.repos is None:
        raise NotServedError("this process deploys from no repository")
    return deps.repos


def _find_repo(name: str, deps: ServerDeps, request: AnyRequest) -> RepoRecord:
    """A limited caller gets the same refusal for another's repository as for one that does not exist."""
    try:
        repo = _repos_of(deps).find(name)
    except NotFoundError:
        check_deployment(request, name)
        raise
    check_deployment(request, repo.name if repo.is_bound else None)
    return repo


def _check_may_paste(repo: RepoRecord, request: AnyRequest) -> None:
    if not repo.url:
        check_deployment(request, None)
        check_role_of(request, "operator", f"use the pasted file of {repo.name}")


def _describe_caller(request: AnyRequest, options: ShipOptions | None = None) -> Caller:
    if options is not None and options.allows_machine:
        check_may_consent(request)
    if (principal := principal_of(request)) is None:
        raise no_token_error()
    return msgspec.convert(principal, Caller, from_attributes=True)


async def _check_nodes(deps: ServerDeps) -> tuple[str, ...]:
    """Return a warning for each server or builder that lacks a program. Any server may become the leader."""

    async def check(node: NodeRecord) -> str:
        needed = dict(PROGRAMS) if node.role == "server" else {}
        if may_build(node.labels):
            needed["buildah"] = "buildah"
        try:
            async with asyncio.timeout(_CHECK_S):
                missing = await deps.nodes.ask(node.id, FindMissingPrograms(names=tuple(needed))) if needed else ()
        except (ZlayerError, TimeoutError):
            return f"{node.name} was not checked for {', '.join(needed)}, because it does not answer"
        trouble = describe_missing_programs(node.name, {name: needed[name] for name in missing})
        return f"{trouble.what}; {trouble.fix}" if missing else ""

    return tuple(filter(None, await asyncio.gather(*(check(node) for node, _ in deps.deployments.nodes()))))
