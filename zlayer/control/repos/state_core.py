"""Says in which state a repository is, for `zlayer repo ls` and for the list of problems. Pure."""

from collections.abc import Iterator
from typing import NamedTuple

from zlayer.control.problems.kinds_core import Finding, Good, Problem, Undecided
from zlayer.control.repos.follow_core import Deployed, is_followed, is_same_commit
from zlayer.model.repos.api import PUSH_IS_ROOT, RepoState, RepoView, RunView
from zlayer.model.repos.git_core import list_fingerprints
from zlayer.model.repos.records import Attempt, RepoRecord, Run, short_commit
from zlayer.model.storage.standbys import NEEDS_SECOND_NODE

PUSH = "push"
PUSH_WARNING = "push-warning"


class Verdict(NamedTuple):
    """The state of a repository. `summary` is a sentence; with a `command`, it is a warning."""

    state: RepoState
    summary: str = ""
    cause: str = ""
    command: str = ""
    since: float | None = None


def judge_repo(repo: RepoRecord, deployed: Deployed | None) -> Verdict:
    """Return the state. A warning stays while the next run is under way."""
    deploy, attempt, run = f"zlayer repo deploy {repo.name}", repo.attempt, repo.run
    if not repo.url:
        return Verdict("pasted")
    if not repo.is_deployed:
        return Verdict("new", f"pushes are followed once this has succeeded: {deploy}")
    if deployed is None:
        return Verdict("not-followed", f"{repo.name} is not deployed. To deploy it, and follow it again: {deploy}")
    if repo.is_disconnected:
        return Verdict("not-followed", f"an admin has disconnected {repo.name}. To follow it again: {deploy}")
    if not is_followed(repo, deployed):
        return _judge_unfollowed(repo, "the cluster was restored, or the deployment was made again")
    if (trouble := repo.poll_trouble) is not None:
        summary = f"{repo.name} gets no pushes: {trouble.what}"
        return Verdict("unreadable", summary, trouble.why, trouble.fix or deploy, repo.poll_trouble_since)
    behind = _describe_behind(repo, deployed)
    if run is not None and run.waits and run.caller is None:
        return Verdict("waiting", f"{behind}: the push waits for its job", run.waits, "zlayer node ls", run.at)
    is_open = attempt is None or attempt.commit != repo.head or attempt.retry_at is not None
    if deployed.hold is not None and is_open and not repo.is_running:
        return Verdict("held", f"{behind}: the push waits while {deployed.hold.what}", "", deployed.hold.fix)
    if attempt is not None and attempt.state != "succeeded":
        return _judge_attempt(repo, attempt, deployed)
    # The commits alone prove nothing: a push that changes no file of the app makes no revision
    if attempt is not None and deployed.undone_at > attempt.at and not is_same_commit(deployed.commit, repo.head):
        return Verdict("held", f"{behind}: a rollback holds until the next push, or until: {deploy}")
    return Verdict("up-to-date")


def describe_repo(repo: RepoRecord, deployed: Deployed | None) -> RepoView:
    """Return the repository without its secrets."""
    verdict = judge_repo(repo, deployed)
    message = f"{verdict.summary}. Try: {verdict.command}" if verdict.command else verdict.summary
    is_running = repo.is_running and repo.run is not None and not repo.run.waits
    return RepoView(
        id=repo.id,
        name=repo.name,
        url=repo.url,
        branch=repo.branch,
        environment=repo.environment,
        state="running" if is_running else verdict.state,
        message="" if is_running else message,
        head=repo.head,
        running=deployed.commit if deployed is not None else "",
        deploy_key=repo.deploy_key,
        host_keys=list_fingerprints(repo.known_hosts),
        files=tuple(sorted(repo.files)),
        run=describe_run(repo.run) if repo.run is not None else None,
        notice=PUSH_IS_ROOT if repo.url else "",
        is_disconnected=repo.is_disconnected,
    )


def describe_run(run: Run) -> RunView:
    """Return the run without its caller's rights and answers."""
    return RunView(
        number=run.number,
        state=run.state,
        by=run.caller.name if run.caller is not None else "",
        commit=run.commit,
        subject=run.subject,
        started_at=run.at,
        ended_at=run.ended_at,
        exit_code=run.exit_code if run.is_over else None,
        waits=run.waits,
        question=run.question if run.answer is None else None,
        trouble=run.trouble,
    )


def find_repo_problems(repo: RepoRecord, deployed: Deployed | None) -> Iterator[Finding]:
    """Yield a warning for pushes that fail, wait or are not followed, and one for the warnings of a deployed push."""
    if deployed is None or not repo.url:
        return
    verdict, attempt = judge_repo(repo, deployed), repo.attempt
    if verdict.state == "new" and not repo.is_running:  # the app may work all the same, as after `zlayer job run`
        verdict = _judge_unfollowed(repo, "no run of the repository has succeeded yet")
    services = tuple(f"{repo.name}/{name}" for name in deployed.services)
    yield Good(PUSH, repo.name)
    if verdict.command:
        yield Problem(
            kind=PUSH,
            subject=repo.name,
            summary=verdict.summary,
            cause=verdict.cause,
            command=verdict.command,
            deployment=repo.name,
            services=services,
            since=verdict.since,
            occurrence=attempt.commit if attempt is not None and verdict.state in ("failed", "waiting") else "",
        )
    elif repo.is_running:
        yield Undecided(PUSH, repo.name)
    # A standby has its own problem, which ends when a node has joined
    warnings = [text for text in attempt.warnings if NEEDS_SECOND_NODE not in text] if attempt is not None else []
    if attempt is not None and warnings and is_same_commit(deployed.commit, attempt.commit):
        count = "a warning" if len(warnings) == 1 else f"{len(warnings)} warnings"
        yield Problem(
            kind=PUSH_WARNING,
            subject=repo.name,
            summary=f"{short_commit(attempt.commit)} was deployed to {repo.name} with {count}",
            cause="; ".join(warnings),
            command=f"zlayer repo logs {repo.name}",
            deployment=repo.name,
            services=services,
            since=attempt.at,
            is_silent=True,
        )


def _judge_unfollowed(repo: RepoRecord, cause: str) -> Verdict:
    summary = f"pushes to {repo.branch} are not deployed to {repo.name}"
    return Verdict("not-followed", summary, cause, f"zlayer repo deploy {repo.name}")


def _describe_behind(repo: RepoRecord, deployed: Deployed) -> str:
    head = short_commit(repo.head)
    if is_same_commit(deployed.commit, repo.head):
        return f"{repo.name} has got {head} of {repo.branch}"
    return f"{repo.name} runs {deployed.commit or 'an earlier version'}, but {repo.branch} is at {head}"


def _judge_attempt(repo: RepoRecord, attempt: Attempt, deployed: Deployed) -> Verdict:
    trouble = attempt.trouble
    what = trouble.what if trouble is not None else "the run has failed"
    if attempt.commit != repo.head:
        what = f"it is being deployed; {short_commit(attempt.commit)} was not: {what}"
    summary, cause = f"{_describe_behind(repo, deployed)}: {what}", trouble.why if trouble is not None else ""
    if attempt.state == "waiting":
        return Verdict("waiting", summary, cause, f"zlayer repo deploy {repo.name}", attempt.at)
    if trouble is not None and trouble.lacks_builder and trouble.fix:
        if attempt.retry_at is not None:
            cause += ". The push is repeated when a builder answers"
        return Verdict("failed", summary, cause, trouble.fix, attempt.at)
    return Verdict("failed", summary, cause, f"zlayer repo logs {repo.name}", attempt.at)
