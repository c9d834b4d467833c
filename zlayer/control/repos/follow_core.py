"""Decides when a push is deployed, and what the end of a run means for its repository. Pure.

A run by a push starts only as the result of a poll, and no poll counts while a run exists. So runs never overlap, and
the next one takes the newest head.
"""

import msgspec
from msgspec.structs import replace

from zlayer.model.repos.job import End
from zlayer.model.repos.records import Attempt, RepoRecord, Run, Trouble

WARN_AFTER_S = 600.0  # of polls that fail for a temporary reason
FIRST_RETRY_S = 30.0
LAST_RETRY_S = 1800.0
MAX_BUILDER_REPEATS = 5  # the build itself may be what takes the builder down
KEEP_UNFINISHED_S = 86400.0  # a deploy key that was shown may be at the host already
KEEP_LOG_S = 60.0  # of an addition that has left nothing else
_INTERRUPTED = "the server that ran it has stopped"


class Hold(msgspec.Struct, frozen=True):
    """What a person or a restore does to a deployment, which a push must not disturb."""

    what: str
    fix: str


class Deployed(msgspec.Struct, frozen=True, kw_only=True):
    """The facts about a repository's deployment."""

    created_at: float
    revision: int
    commit: str = ""  # abbreviated; empty: not known
    undone_at: float = 0.0  # of the last `rollout undo` among the kept revisions; 0: there is none
    sent_at: float = 0.0  # of the last deploy of a file among the kept revisions; 0: there is none
    services: tuple[str, ...] = ()
    hold: Hold | None = None


def is_followed(repo: RepoRecord, deployed: Deployed | None) -> bool:
    """Return whether pushes are deployed. After `zlayer down`, a new deployment of that name gets none."""
    return bool(repo.url) and deployed is not None and repo.follows == deployed.created_at


def is_head_due(repo: RepoRecord, now: float) -> bool:
    """Return whether the head has to be tried, or tried again."""
    attempt = repo.attempt
    if attempt is None or attempt.commit != repo.head:
        return bool(repo.head)
    return attempt.retry_at is not None and now >= attempt.retry_at


def note_head(
    repo: RepoRecord, head: str, deployed: Deployed | None, now: float, *, has_builder: bool = True
) -> RepoRecord:
    """Return the record after a poll, with a queued run if one is due. `has_builder`: a builder node reports."""
    if repo.is_running or deployed is None or not is_followed(repo, deployed):
        return repo
    repo = replace(repo, head=head, poll_trouble=None, poll_trouble_since=0.0)
    attempt = repo.attempt
    if attempt is not None and attempt.commit == head and attempt.trouble is not None and attempt.trouble.lacks_builder:
        if max(deployed.sent_at, deployed.undone_at) > attempt.at:  # a person's choice holds until the next push
            return replace(repo, attempt=replace(attempt, retry_at=None))
        if not has_builder:
            return repo
    if deployed.hold is not None or not is_head_due(repo, now):
        return repo
    return replace(repo, run=Run(number=next_number(repo), at=now, commit=head))


def note_poll_trouble(repo: RepoRecord, trouble: Trouble, since: float, now: float) -> RepoRecord:
    """Return the record after a failed poll. `since`: the first of the consecutive failures."""
    is_known = repo.poll_trouble is not None and repo.poll_trouble.what == trouble.what
    if is_known or (trouble.is_temporary and now < since + WARN_AFTER_S):
        return repo
    return replace(repo, poll_trouble=trouble, poll_trouble_since=since)


def next_number(repo: RepoRecord) -> int:
    """Return the number of the next run."""
    return 1 if repo.run is None else repo.run.number + 1


def end_run(repo: RepoRecord, run: Run, end: End, deployed: Deployed | None, now: float) -> RepoRecord:
    """Return the record after its `run` has ended."""
    ended = replace(run, state=end.state, ended_at=now, exit_code=end.exit_code, trouble=end.trouble)
    repo = replace(repo, run=replace(ended, question=None, answer=None, waits=""), env_file=None, new_token=None)
    if end.state == "declined" and run.is_cancelled and run.caller is None:  # else the next poll would repeat the push
        return replace(repo, attempt=Attempt(commit=run.commit, state="waiting", at=now, trouble=end.trouble))
    if end.state == "declined" or run.switch is not None or (repo.url and not run.commit):
        return repo
    attempt = Attempt(commit=run.commit, state=end.state, at=now, trouble=end.trouble)
    if run.caller is None:
        return replace(repo, attempt=_complete_push(repo, attempt, end))
    if end.state == "succeeded" and deployed is not None:
        repo = replace(repo, is_deployed=True, follows=deployed.created_at, is_disconnected=False)
    return replace(repo, attempt=attempt)


def end_interrupted(repo: RepoRecord, run: Run, deployed: Deployed | None, now: float) -> RepoRecord:
    """Return the record after a new leader has found a run that its predecessor had begun.

    A push is repeated once, unless the deployment has got a revision since: by this run, or by a person.
    """
    is_newer = deployed is not None and deployed.revision > run.base_revision
    has_deployed = is_newer and deployed is not None and is_same_commit(deployed.commit, run.commit)
    if has_deployed and (run.caller is None or repo.is_deployed):
        return end_run(repo, run, End(state="succeeded"), deployed, now)
    failure = End(state="failed", exit_code=1, trouble=Trouble(what=_INTERRUPTED))
    ended = end_run(repo, run, failure, deployed, now)
    was_interrupted = repo.attempt is not None and repo.attempt.commit == run.commit and repo.attempt.was_interrupted
    if run.caller is not None or is_newer or was_interrupted or ended.attempt is None:
        return ended
    return replace(ended, attempt=replace(ended.attempt, retry_at=now, was_interrupted=True))


def is_same_commit(abbreviated: str, commit: str) -> bool:
    """Return whether a revision's note names the commit."""
    return bool(abbreviated) and commit.startswith(abbreviated)


def is_listed(repo: RepoRecord) -> bool:
    """Return whether an addition has left anything that its repetition needs."""
    return repo.is_bound or repo.is_key_shown or repo.is_running


def find_expiry(repo: RepoRecord, deployed: Deployed | None) -> float | None:
    """Return when the record of an addition that has deployed nothing is removed; None: it stays. A pasted file may
    contain passwords, so it is removed with its deployment."""
    if repo.run is None or repo.run.ended_at is None:
        return None
    if repo.is_deployed:
        return repo.run.ended_at if not repo.url and deployed is None else None
    if repo.is_bound and deployed is not None:
        return None
    return repo.run.ended_at + (KEEP_UNFINISHED_S if is_listed(repo) else KEEP_LOG_S)


def after_recovery(repo: RepoRecord, now: float) -> RepoRecord:
    """Return the record for a restored state: its services may lack their data, and the old cluster may still run."""
    if repo.run is not None and repo.is_running:
        repo = end_run(repo, repo.run, End(state="declined", exit_code=1), None, now)
    return replace(repo, follows=None, poll_trouble=None, poll_trouble_since=0.0)


def _complete_push(repo: RepoRecord, attempt: Attempt, end: End) -> Attempt:
    attempt = replace(attempt, warnings=end.warnings if end.state == "succeeded" else ())
    before = repo.attempt if repo.attempt is not None and repo.attempt.commit == attempt.commit else None
    if end.trouble is None or not end.trouble.is_temporary:
        return attempt
    repeats = 0 if before is None else before.repeats + 1
    if end.trouble.lacks_builder and repeats >= MAX_BUILDER_REPEATS:
        return attempt
    pause_s = min(FIRST_RETRY_S * 2 ** min(repeats, 16), LAST_RETRY_S)
    was_interrupted = before is not None and before.was_interrupted
    return replace(attempt, repeats=repeats, retry_at=attempt.at + pause_s, was_interrupted=was_interrupted)
