"""The rules for repositories: addresses, git's answers, polls, and the ends of runs."""

import random
from itertools import pairwise

import pytest
from msgspec.structs import replace

from zlayer.control.problems.kinds_core import Problem
from zlayer.control.repos import follow_core, polls_core
from zlayer.control.repos.follow_core import Deployed, Hold
from zlayer.control.repos.state_core import find_repo_problems, judge_repo
from zlayer.errors import InvalidError
from zlayer.model.repos import git_core
from zlayer.model.repos.address_core import check_branch, is_inner_path, parse_address
from zlayer.model.repos.git_core import GitAccess
from zlayer.model.repos.job import End
from zlayer.model.repos.records import NO_BUILDER, Attempt, RepoRecord, Run, Trouble

HEAD = "a" * 40
REPO = RepoRecord(id="1", name="shop", folder="shop", added_at=0, url="git@h:shop", is_deployed=True, follows=1.0)
DEPLOYED = Deployed(created_at=1.0, revision=0)
DOWN = Trouble(what="down", is_temporary=True)


@pytest.mark.parametrize(
    "url",
    [
        "git@github.com:acme/shop.git",
        "github.com:acme/shop",
        "ssh://git@github.com:22/acme/shop.git",
        "https://ada@GitHub.com/acme/Shop/",
    ],
)
def test_all_addresses_of_a_repository_have_one_place(url: str) -> None:
    assert parse_address(url).place == ("github.com", "acme/shop")


@pytest.mark.parametrize(
    "url",
    [
        *("http://h/a", "git://h/a", "file:///etc", "/srv/a.git", "ext::sh", "HTTPS://h/a", "https://h", "a", ""),
        *("-oProxyCommand=x:a", "ssh://-oProxyCommand=x/a", "git@h:-a", "https://h/a?x=1", "https://h:x/a", "h:a\nb"),
    ],
)
def test_other_addresses_are_refused(url: str) -> None:
    with pytest.raises(InvalidError):
        parse_address(url)


@pytest.mark.parametrize(
    "url", ["https://ada:s3cret@h/a", "ada:s3cret@h:a", "https://ghp_s3cret@h/a", "https://a:s3cret/x@h/a"]
)
def test_a_refusal_does_not_print_a_password(url: str) -> None:
    with pytest.raises(InvalidError, match="--token") as refusal:
        parse_address(url)
    assert "s3cret" not in str(refusal.value)


@pytest.mark.parametrize("name", ["", "-x", "a b", "a..b", "a\x1b", "a*", "a/", "a.lock", "@"])
def test_a_branch_has_a_name_that_git_allows(name: str) -> None:
    with pytest.raises(InvalidError):
        check_branch(name)


def test_paths_stay_in_the_checkout() -> None:
    paths = ["zlayer.yaml", "apps/shop", "", "../x", "/etc", ".git/hooks/x", "a/.GIT/x"]
    assert list(filter(is_inner_path, paths)) == paths[:3]


def test_the_token_is_only_in_a_file_for_the_host_of_the_address() -> None:
    access = GitAccess(url="https://h:8443/a.git", token="t/k")
    assert git_core.list_access_files(access)["credentials"] == "https://x-access-token:t%2Fk@h:8443\n"
    assert "t/k" not in f"{git_core.make_environment(access, '.', '/bin')} {access}"


def test_a_full_disk_is_named_and_tried_again() -> None:
    errors = "fatal: write error: No space left on device\nfatal: fetch-pack: invalid index-pack output"
    trouble = git_core.explain_failure(errors, GitAccess(url="git@h:a"), "shop", "main")
    assert ("disk" in trouble.what, trouble.is_temporary) == (True, True)


@pytest.mark.parametrize("count", [1, 20, 200])
def test_polls_keep_their_distances_and_forget_no_repository(count: int) -> None:
    schedule, repos, chance = polls_core.PollSchedule(), [str(number) for number in range(count)], random.Random(count)
    now, polls = 0.0, []
    while now < 500:
        if (repo := schedule.take_due(repos, now)) is not None:
            polls.append((now, repo))
            schedule.note_end(repo, now + chance.random(), has_failed=False)
        now = schedule.find_next()
    own = [at for at, repo in polls if repo == "0"]
    assert min(b[0] - a[0] for a, b in pairwise(polls)) >= 1
    assert {b - a for a, b in pairwise(own)} == {max(10, count)}


def test_failing_polls_back_off_to_five_minutes() -> None:
    schedule, now, pauses = polls_core.PollSchedule(), 0.0, []
    for _ in range(7):
        schedule.note_end(schedule.take_due(["1"], now), now, has_failed=True)
        pauses.append(schedule.find_next() - now)
        now = schedule.find_next()
    assert pauses == [10, 20, 40, 80, 160, 300, 300]


def test_a_silent_host_is_a_warning_only_after_ten_minutes() -> None:
    assert follow_core.note_poll_trouble(REPO, DOWN, 0, 599) == REPO
    assert follow_core.note_poll_trouble(REPO, DOWN, 0, 600).poll_trouble == DOWN


def test_a_held_push_starts_when_the_hold_ends() -> None:
    held = follow_core.note_head(REPO, HEAD, replace(DEPLOYED, hold=Hold("stopped", "start")), 0)
    assert (held.head, held.run) == (HEAD, None)
    assert follow_core.note_head(held, HEAD, DEPLOYED, 1).is_running


def test_only_a_temporary_failure_is_repeated() -> None:
    queued = follow_core.note_head(REPO, HEAD, DEPLOYED, 0)
    for trouble, is_repeated in ((DOWN, True), (Trouble(what="broken"), False)):
        ended = follow_core.end_run(queued, queued.run, End(state="failed", trouble=trouble), DEPLOYED, 0)
        assert not follow_core.note_head(ended, HEAD, DEPLOYED, 29).is_running
        assert follow_core.note_head(ended, HEAD, DEPLOYED, 30).is_running == is_repeated


def test_an_interrupted_push_is_repeated_once() -> None:
    repo, starts = REPO, 0
    for now in range(5):
        if (repo := follow_core.note_head(repo, HEAD, DEPLOYED, now)).is_running:
            repo, starts = follow_core.end_interrupted(repo, repo.run, DEPLOYED, now), starts + 1
    assert starts == 2


@pytest.mark.parametrize(
    ("commit", "undone_at", "state"),
    [("bbbbbbb", 9.0, "held"), ("bbbbbbb", 2.0, "up-to-date"), ("aaaaaaa", 9.0, "up-to-date")],
)
def test_a_repository_whose_head_was_undone_is_not_up_to_date(commit: str, undone_at: float, state: str) -> None:
    repo = replace(REPO, head=HEAD, attempt=Attempt(commit=HEAD, state="succeeded", at=5.0))
    verdict = judge_repo(repo, replace(DEPLOYED, commit=commit, undone_at=undone_at))
    assert (verdict.state, verdict.command) == (state, "")


def test_a_cancelled_push_is_not_repeated_but_the_next_one_is_deployed() -> None:
    run = Run(number=1, at=5.0, commit=HEAD, is_cancelled=True)
    ended = follow_core.end_run(replace(REPO, head=HEAD, run=run), run, End(state="declined"), DEPLOYED, 6.0)
    assert judge_repo(ended, DEPLOYED).state == "waiting"
    assert not follow_core.note_head(ended, HEAD, DEPLOYED, 7.0).is_running
    assert follow_core.note_head(ended, "b" * 40, DEPLOYED, 7.0).is_running


def test_only_a_pasted_file_is_removed_with_its_deployment() -> None:
    repo = replace(REPO, is_bound=True, run=Run(number=1, at=5.0, ended_at=6.0))
    pasted = replace(repo, url="")
    assert follow_core.find_expiry(pasted, None) == 6.0
    assert (follow_core.find_expiry(pasted, DEPLOYED), follow_core.find_expiry(repo, None)) == (None, None)


def test_a_disconnected_repository_gets_no_push_and_no_warning() -> None:
    repo = replace(REPO, follows=None, is_disconnected=True)
    assert not follow_core.note_head(repo, HEAD, DEPLOYED, 7.0).is_running
    assert (judge_repo(repo, DEPLOYED).state, judge_repo(repo, DEPLOYED).command) == ("not-followed", "")


def list_warnings(repo: RepoRecord, deployed: Deployed | None = DEPLOYED) -> list[Problem]:
    return [finding for finding in find_repo_problems(repo, deployed) if isinstance(finding, Problem)]


def test_an_app_whose_first_run_has_failed_has_a_warning_that_pushes_are_not_deployed() -> None:
    run = Run(number=1, at=5.0, commit=HEAD)
    running = replace(REPO, branch="main", is_deployed=False, follows=None, run=run)
    failed = replace(running, run=replace(run, state="failed", ended_at=6.0))
    (warning,) = list_warnings(failed)
    assert (warning.summary, warning.command) == ("pushes to main are not deployed to shop", "zlayer repo deploy shop")
    assert list_warnings(running) == list_warnings(failed, None) == []


def fail_without_builder(repo: RepoRecord, now: float) -> RepoRecord:
    trouble = Trouble(what=NO_BUILDER, why="no answer from box-1", fix="bring box-1 back", is_temporary=True)
    return follow_core.end_run(repo, repo.run, End(state="failed", trouble=trouble), DEPLOYED, now)


UNBUILT = fail_without_builder(follow_core.note_head(REPO, HEAD, DEPLOYED, 0), 0)


def test_a_push_without_a_builder_is_repeated_only_when_one_reports() -> None:
    assert follow_core.note_head(UNBUILT, HEAD, DEPLOYED, 9999, has_builder=False) == UNBUILT
    assert follow_core.note_head(UNBUILT, HEAD, DEPLOYED, 9999).is_running
    assert follow_core.note_head(UNBUILT, "b" * 40, DEPLOYED, 1, has_builder=False).is_running  # it may build nothing


def test_the_warning_of_a_push_names_the_silent_builder() -> None:
    (warning,) = list_warnings(UNBUILT)
    assert warning.cause == "no answer from box-1. The push is repeated when a builder answers"
    assert warning.command == "bring box-1 back"


@pytest.mark.parametrize("field", ["sent_at", "undone_at"])
def test_a_returning_builder_does_not_replace_what_a_person_has_deployed(field: str) -> None:
    repo = follow_core.note_head(UNBUILT, HEAD, replace(DEPLOYED, **{field: 5.0}), 9999)
    assert not repo.is_running
    assert "repeated" not in list_warnings(repo)[0].cause


def test_a_push_that_loses_its_builder_each_time_is_given_up() -> None:
    repo, repeats = UNBUILT, 0
    for now in range(3600, 36000, 3600):
        if (repo := follow_core.note_head(repo, HEAD, DEPLOYED, now)).is_running:
            repo, repeats = fail_without_builder(repo, now), repeats + 1
    assert repeats == follow_core.MAX_BUILDER_REPEATS


def test_the_warning_of_a_push_about_a_missing_node_is_left_to_the_standbys_own_problem() -> None:
    texts = ("the standby of service db waits for a second node: zlayer token create", "another")
    repo = replace(REPO, head=HEAD, attempt=Attempt(commit=HEAD, state="succeeded", at=5.0, warnings=texts))
    assert [one.cause for one in list_warnings(repo, replace(DEPLOYED, commit=HEAD[:7]))] == ["another"]
