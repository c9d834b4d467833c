"""The written CI jobs fit the cluster: its processors, and the addresses of its API."""

import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from zlayer.cli.remote.ci_jobs import job_definition
from zlayer.cli.remote.ci_runners import GITHUB_ISSUER, warn_of_runners
from zlayer.model.security.access import CiProvider, NewTrust, TrustView

CLUSTERS = [("amd64",), ("arm64",), ("amd64", "arm64")]


def trust(*places: str, provider: CiProvider = "github", issuer: str = "", previews: bool = False) -> NewTrust:
    rule = TrustView(
        id="1",
        provider=provider,
        issuer=issuer or GITHUB_ISSUER,
        repository="acme/shop",
        branch="main",
        deployment="shop",
        repository_id="",
        made_at=0.0,
        previews=previews,
    )
    return NewTrust(rule=rule, cluster="c1", places=places or ("203.0.113.5:3669",), ca_fingerprint="ab" * 32)


@pytest.mark.parametrize("previews", [False, True])
def test_the_runner_can_run_the_programs_of_every_node(previews: bool) -> None:
    texts = (job_definition(trust(previews=previews), "./z.whl", processors) for processors in CLUSTERS)
    jobs = [yaml.safe_load(text)["jobs"]["deploy"] for text in texts]
    found = [(job["runs-on"], "qemu" in job["steps"][1].get("uses", "")) for job in jobs]
    assert found == [("ubuntu-latest", False), ("ubuntu-24.04-arm", False), ("ubuntu-latest", True)]


@pytest.mark.parametrize(
    ("created", "warning"),
    [
        (trust("203.0.113.5:3669", "10.0.0.5:3669"), ""),
        (trust("[2001:db8::7]:3669", "203.0.113.5:3669"), ""),
        (trust("[2001:db8::7]:3669", "10.0.0.5:3669"), "GitHub's runners have no IPv6"),
        (trust("[2001:db8::7]:3669", issuer="https://git.example/_services/token"), ""),
        (trust("10.0.0.5:3669"), "10.0.0.5 is a private address"),
    ],
)
def test_a_server_that_runners_cannot_reach_gets_a_warning(
    created: NewTrust, warning: str, capsys: pytest.CaptureFixture[str]
) -> None:
    warn_of_runners(created, ("amd64",))
    printed = capsys.readouterr().err
    assert (warning in printed, bool(printed)) == (True, bool(warning))


def test_a_job_of_gitlab_gets_advice_for_arm64(capsys: pytest.CaptureFixture[str]) -> None:
    warn_of_runners(trust(provider="gitlab", issuer="https://gitlab.com"), ("arm64",))
    assert "tags: [saas-linux-small-arm64]" in capsys.readouterr().err


@pytest.mark.long
def test_actionlint_accepts_every_workflow(tmp_path: Path) -> None:
    root = Path(__file__).parents[4]
    program = shutil.which("actionlint") or shutil.which("actionlint", path=root / "build/github/bin")
    assert program, "actionlint is missing: install micromamba, and type `make setup-long`"
    clients = ("", "./.ci/z.whl", "git+https://git.example/z@v1#subdirectory=client")
    cases = [(previews, client, nodes) for previews in (False, True) for client in clients for nodes in CLUSTERS]
    for number, (previews, client, processors) in enumerate(cases):
        (tmp_path / f"{number}.yml").write_text(job_definition(trust(previews=previews), client, processors))
    files = [*tmp_path.iterdir(), *root.glob(".github/workflows/*.yml")]
    done = subprocess.run([program, *files], capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (0, "")
