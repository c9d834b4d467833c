"""CI jobs deploy with the ID token of their provider instead of a stored secret."""

import asyncio
import functools
import os
import shlex
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
import yaml
from rig.api.remote import Remote, reached
from rig.control.control_plane import Ended, serving, shop
from rig.node.image_rig import build, file, image, layer
from rig.security.issuer import PULL_REQUEST, REQUEST_SECRET, Issuer

from zlayer.base.aio import supervise
from zlayer.base.clock import WallClock
from zlayer.client import connect
from zlayer.daemon.cluster.shared_settings import write_cluster_records
from zlayer.errors import UnauthorizedError, UnreachableError
from zlayer.model.security.access import KeyLogin, TrustRequest, ci_audience
from zlayer.security.access import IssuerKeyFetcher

pytestmark = pytest.mark.root

ROOT = Path(__file__).parents[3]
GITLAB_JOB = {"sub": "project_path:acme/shop:ref_type:branch:ref:main", "project_path": "acme/shop", "project_id": "42"}
GITLAB_JOB |= {"ref": "main", "ref_type": "branch", "ref_protected": "true", "pipeline_source": "push"}
SYSTEM_CAS = Path("/etc/ssl/certs/ca-certificates.crt").read_bytes()


class Ci:
    """A cluster, the issuer of its CI, and jobs."""

    def __init__(self, remote: Remote, issuer: Issuer) -> None:
        self.remote = remote
        self.issuer = issuer
        self.access = remote.plane.access

    async def trust(self, deployment: str = "shop") -> dict[str, str]:
        """Add a rule, and return the variables that its workflow sets."""
        argv = ["access", "trust", "add", "github", "acme/shop", "--deployment", deployment]
        added = await self.remote.plane.zlayer(*argv, "--issuer", self.issuer.url, "--issuer-ca", str(self.issuer.ca))
        assert added.code == 0, added
        used = yaml.safe_load(added.out)["jobs"]["deploy"]["steps"][1]["with"]
        return {"ZLAYER_SERVER": used["server"]}

    async def job(self, variables: dict[str, str], *argv: str) -> Ended:
        """Run a command as a step of a GitHub workflow does."""
        github = {
            "ACTIONS_ID_TOKEN_REQUEST_URL": f"{self.issuer.url}/token?api-version=2.0",
            "ACTIONS_ID_TOKEN_REQUEST_TOKEN": REQUEST_SECRET,
            "SSL_CERT_FILE": str(self.issuer.ca),
        }
        return await self.remote.plane.zlayer(*argv, **{"ZLAYER_SOCKET": "", **github, **variables})

    async def log_in(self, **changed: object) -> str:
        """Exchange a token of the current job, and return the access token."""
        id_token = self.issuer.token(ci_audience(self.access.trust.cluster), **changed)
        return (await self.access.login_job(KeyLogin(api_key="", api_secret="", id_token=id_token)))[0].access_token


@pytest.fixture
async def ci(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Ci]:
    issuer, places = Issuer(tmp_path), list[str]()

    async def api_addresses() -> tuple[str, ...]:
        return tuple(places)

    monkeypatch.setattr("rig.control.control_plane._no_addresses", api_addresses)
    with issuer.serving():
        async with serving(tmp_path) as plane:
            await write_cluster_records(plane.store, plane.tables, plane.sharing, plane.clock)
            fetcher = IssuerKeyFetcher(plane.tables, plane.cache, WallClock())
            leader = asyncio.create_task(supervise("issuer keys", fetcher.turn, plane.clock, plane.config.loop))
            try:
                async with reached(plane) as remote:
                    places.append(f"127.0.0.1:{remote.port}")
                    yield Ci(remote, issuer)
            finally:
                leader.cancel()
                await asyncio.gather(leader, return_exceptions=True)


async def test_a_job_of_the_main_branch_pushes_and_deploys(ci: Ci, tmp_path: Path) -> None:
    variables = await ci.trust()
    build.write_layout(tmp_path / "built", [image(layer(file("page", "hello")))])
    pushed = await ci.job(variables, "push", str(tmp_path / "built"), "zlayer.local/shop/web:1")
    assert pushed.code == 0, pushed
    spec = tmp_path / "shop.yaml"
    spec.write_text(shop().replace("registry.test/web:v1", "zlayer.local/shop/web:1"))
    deployed = await ci.job(variables, "deploy", str(spec))
    assert (deployed.code, "shop revision 1 is ready" in deployed.out) == (0, True), deployed
    (revision,) = (await ci.remote.plane.get("/api/v1/deployments/shop/revisions")).json
    assert revision["by"] == "github:acme/shop"
    assert ci.issuer.requests.count("/keys") == 1  # the keys are kept

    spec.write_text(shop("blog"))
    other = await ci.job(variables, "deploy", str(spec))
    assert (other.code != 0, "is limited to shop" in other.err) == (True, True), other
    token = await ci.log_in()
    assert (await ci.remote.request("POST", "/api/v1/deployments", {"spec": shop("blog")}, token=token)).status == 403


async def test_a_job_of_another_event_logs_in_once_a_rule_names_the_event(ci: Ci) -> None:
    await ci.trust()
    with pytest.raises(UnauthorizedError, match="--event workflow_run"):
        await ci.log_in(event_name="workflow_run")
    zlayer, issuer = ci.remote.plane.zlayer, ("--issuer", ci.issuer.url, "--issuer-ca", str(ci.issuer.ca))
    add = ("access", "trust", "add", "github", "acme/shop", "--deployment", "shop", *issuer, "--event")
    for event, why in (("pull_request_target", "a pull request may not deploy"), ("a,b", "not the name of an event")):
        refused = await zlayer(*add, event)
        assert (refused.code, why in refused.err) == (1, True), refused
    added = await zlayer(*add, "workflow_run")
    assert (added.code, "warning: outsiders may be able to cause workflow_run" in added.err) == (0, True), added
    assert await ci.log_in(event_name="workflow_run")
    assert "main, also on workflow_run" in (await zlayer("access", "trust", "ls")).out


async def run_script(script: str, folder: Path, **variables: str) -> str:
    """Run the script of a job as GitHub's action does, and return its output."""
    env = {"PATH": os.environ["PATH"], "HOME": str(folder), "RUNNER_TEMP": str(folder), **variables}
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(
        "bash",
        "-euo",
        "pipefail",
        "-c",
        script,
        cwd=folder,
        env=env,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=pipe,
        stderr=pipe,
    )
    out, err = await child.communicate()
    assert child.returncode == 0, (out, err)
    return out.decode()


@pytest.mark.long
async def test_the_workflow_previews_a_branch_and_removes_it_with_the_branch(ci: Ci, tmp_path: Path) -> None:
    plane, folder = ci.remote.plane, tmp_path / "app"
    folder.mkdir()
    text = yaml.safe_dump({**yaml.safe_load(shop(expose="internal")), "environments": {"preview": {}}})
    (folder / "zlayer.yaml").write_text(text)
    await plane.use_newest_edition()
    await plane.deploy(text)
    argv = ["access", "trust", "add", "github", "acme/shop", "--deployment", "shop", "--previews"]
    added = await plane.zlayer(*argv, "--issuer", ci.issuer.url, "--issuer-ca", str(ci.issuer.ca))
    deploy, remove = (job["steps"][-1]["with"] for job in yaml.safe_load(added.out)["jobs"].values())
    real, main = f'zlayer() {{ {sys.executable} -m zlayer "$@"; }}\n', ci.issuer.job
    run = functools.partial(
        run_script,
        folder=folder,
        ACTIONS_ID_TOKEN_REQUEST_URL=f"{ci.issuer.url}/token?api-version=2.0",
        ACTIONS_ID_TOKEN_REQUEST_TOKEN=REQUEST_SECRET,
        SSL_CERT_FILE=str(ci.issuer.ca),
        ZLAYER_SERVER=deploy["server"],
        GITHUB_OUTPUT=str(output := tmp_path / "output"),
        GITHUB_REF_NAME="fix/cart",
        MAIN_BRANCH="main",
        BRANCH="fix/cart",
    )
    ci.issuer.job = {**main, "ref": "refs/heads/fix/cart"}
    await run(real + deploy["run"])
    await run("zlayer() { printf '%s\\n' db.example:5432 https://a.example/ https://b.example/; }\n" + deploy["run"])
    assert output.read_text() == "url=\nurl=https://a.example/\n"

    ci.issuer.job = {**main, "event_name": "delete"}
    refused = await ci.remote.request("POST", "/api/v1/deployments", {"spec": text}, token=await ci.log_in())
    assert refused.status == 403
    assert "has no preview of other" in await run(real + remove["run"], BRANCH="other")
    assert "shop-preview-fix-cart-" in await run(real + remove["run"] + " --no-wait")
    assert [one.status == "deleting" for one in plane.deployments.list()] == [False, True]


async def test_the_jobs_for_gitlab_stop_the_environment_of_a_preview(ci: Ci) -> None:
    added = await ci.remote.plane.zlayer(
        "access", "trust", "add", "gitlab", "acme/shop", "--deployment", "shop", "--previews", "--issuer", ci.issuer.url
    )
    jobs = yaml.safe_load(added.out)
    preview = jobs["preview shop"]
    stop = jobs[preview["environment"]["on_stop"]]
    assert (stop["environment"], stop["variables"]) == ({"action": "stop"}, {"GIT_STRATEGY": "none"})
    assert stop["rules"] == [{**preview["rules"][0], "when": "manual", "allow_failure": True}]
    lines = [line for job in jobs.values() for key in ("before_script", "script") for line in job.get(key, ())]
    assert {type(line) for line in lines} == {str}


async def test_a_job_deploys_by_the_python_api(ci: Ci, monkeypatch: pytest.MonkeyPatch) -> None:
    variables = await ci.trust()
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("ZLAYER_ID_TOKEN", ci.issuer.token(ci_audience(ci.access.trust.cluster)))

    def deploy() -> str:
        with connect() as client:
            return client.deploy(shop().encode(), timeout_s=20).deployment.name

    assert await asyncio.to_thread(deploy) == "shop"


async def test_a_job_of_a_pull_request_is_refused(ci: Ci, tmp_path: Path) -> None:
    variables = await ci.trust()
    ci.issuer.job = PULL_REQUEST
    (tmp_path / "shop.yaml").write_text(shop())
    refused = await ci.job(variables, "deploy", str(tmp_path / "shop.yaml"))
    assert refused.code != 0
    assert "its claim ref is 'refs/pull/7/merge'; the rule expects refs/heads/main" in refused.err
    id_token = ci.issuer.token(ci_audience(ci.access.trust.cluster))
    answer = await ci.remote.request("POST", "/auth/token", {"api_key": "", "api_secret": "", "id_token": id_token})
    assert answer.status == 401
    assert (await ci.remote.plane.get("/api/v1/deployments")).json == []


async def test_an_access_token_lasts_for_15_minutes_and_as_long_as_its_rule(ci: Ci) -> None:
    await ci.trust()
    id_token = ci.issuer.token(ci_audience(ci.access.trust.cluster))
    given = (
        await ci.remote.request("POST", "/auth/token", {"api_key": "", "api_secret": "", "id_token": id_token})
    ).json
    assert given["expires_in"] == 900
    who = (await ci.remote.get("/api/v1/auth/verify", given["access_token"])).json
    assert (who["roles"], who["deployments"]) == (["deployer"], ["shop"])
    (rule,) = ci.access.trust.list()
    listed = await ci.remote.plane.zlayer("access", "trust", "ls")
    assert listed.out.splitlines()[1].split()[:6] == [rule.id, rule.issuer[8:], "acme/shop", "main", "shop", "yes"]
    removed = await ci.remote.plane.zlayer("access", "trust", "rm", rule.id)
    assert (removed.code, removed.out) == (0, f"{rule.id} removed\n")
    refused = await ci.remote.get("/api/v1/deployments", given["access_token"])
    assert (refused.status, "rule for this CI job was removed" in refused.json["message"]) == (401, True)


async def test_the_jobs_of_one_rule_are_one_caller(ci: Ci) -> None:
    await ci.trust()
    logins = (
        {"api_key": "", "api_secret": "", "id_token": ci.issuer.token(ci_audience(ci.access.trust.cluster))}
        for _ in "12"
    )
    tokens = [(await ci.remote.request("POST", "/auth/token", login)).json["access_token"] for login in logins]
    tokens.append(await ci.remote.token(name="github:acme/shop"))
    first, second, other = [
        (await ci.remote.get("/api/v1/deployments/shop/origins", one)).json["caller"] for one in tokens
    ]
    assert first == second != other


async def test_a_new_repository_with_the_same_name_is_refused(ci: Ci) -> None:
    await ci.trust()
    await ci.log_in()
    with pytest.raises(UnauthorizedError, match="repository_id is '43'; another repository had this name"):
        await ci.log_in(repository_id="43")
    await ci.trust()  # adding the rule again does not change that
    with pytest.raises(UnauthorizedError, match="another repository"):
        await ci.log_in(repository_id="43")


async def test_an_unknown_key_is_looked_up_at_most_once_a_minute(ci: Ci) -> None:
    await ci.trust()
    ci.issuer.add_key()
    await ci.log_in()
    ci.issuer.add_key()
    for _ in range(3):
        with pytest.raises(UnauthorizedError, match="does not have the key that signed it"):
            await ci.log_in()
    assert ci.issuer.requests.count("/keys") == 1
    table = ci.remote.plane.tables.access_issuers
    record = (await table.get(ci.issuer.url)).value
    assert record is not None
    await table.put(ci.issuer.url, msgspec.structs.replace(record, tried_at=record.tried_at - 60))
    await ci.remote.plane.until(functools.partial(_is_known, ci, record.tried_at - 60))
    await ci.log_in()
    assert ci.issuer.requests.count("/keys") == 2


def _is_known(ci: Ci, tried_at: float) -> bool:
    record = ci.remote.plane.cache.find(ci.remote.plane.tables.access_issuers, ci.issuer.url).value
    return record is not None and record.tried_at == tried_at


async def test_keys_are_not_fetched_from_where_the_issuer_redirects(ci: Ci) -> None:
    await ci.trust()
    ci.issuer.redirects_to = f"{ci.issuer.url}/token"
    with pytest.raises(UnreachableError, match="answered 302, and 200 is expected"):
        await ci.log_in()
    assert ci.issuer.requests == ["/.well-known/openid-configuration", "/keys"]


async def test_an_issuer_that_no_rule_names_is_not_contacted(ci: Ci) -> None:
    with pytest.raises(UnauthorizedError, match="no rule names this issuer"):
        await ci.log_in()
    await ci.access.trust.add(
        TrustRequest(provider="github", repository="acme/shop", deployment="shop", issuer=ci.issuer.url), "root"
    )
    with pytest.raises(UnreachableError, match="CERTIFICATE_VERIFY_FAILED"):  # without --issuer-ca
        await ci.log_in()
    assert ci.issuer.requests == []


@pytest.mark.parametrize(
    "changed",
    [
        {"repository": "https://github.com/acme/shop"},
        {"repository": "shop"},
        {"deployment": "a.b"},
        {"branch": "refs/heads/main"},
        {"issuer": "http://127.0.0.1"},
        {"issuer_ca": "no certificate"},
    ],
)
async def test_an_unusable_rule_is_refused(ci: Ci, changed: dict[str, str]) -> None:
    body = {"provider": "github", "repository": "acme/shop", "deployment": "shop", **changed}
    refused = await ci.remote.plane.request("POST", "/api/v1/access/trust", body)
    assert (refused.status, bool(refused.json["fix"])) == (400, True), refused.body
    assert ci.access.trust.list() == []


async def test_an_api_key_works_in_other_cis(ci: Ci, tmp_path: Path) -> None:
    variables = await ci.trust()
    key = await ci.remote.plane.zlayer("access", "key", "create", "ci", "--role", "deployer", "--deployment", "shop")
    (tmp_path / "shop.yaml").write_text(shop())
    server = {**variables, "ZLAYER_SOCKET": ""}
    deployed = await ci.remote.plane.zlayer(
        "deploy", str(tmp_path / "shop.yaml"), ZLAYER_TOKEN=key.out.strip(), **server
    )
    assert deployed.code == 0, deployed
    lacking = await ci.remote.plane.zlayer("status", **server)
    assert (lacking.code != 0, "id-token: write" in lacking.err) == (True, True), lacking


@pytest.mark.long
@pytest.mark.timeout(900)
# pipx accepts a git URL only with a host
@pytest.mark.parametrize(("provider", "client"), [("github", f"file://localhost{ROOT}"), ("gitlab", "wheel")])
async def test_the_printed_steps_install_the_client_and_deploy(
    ci: Ci, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, provider: str, client: str
) -> None:
    (folder := tmp_path / "app").mkdir()
    (folder / "zlayer.yaml").write_text(shop(expose="internal"))
    monkeypatch.chdir(folder)
    rule = [provider, "acme/shop", "--deployment", "shop", "--issuer", ci.issuer.url, "--issuer-ca", str(ci.issuer.ca)]
    zlayer = shlex.join([sys.executable, "-m", "zlayer", "--socket", str(ci.remote.plane.socket)])
    printed = yaml.safe_load(
        await run_script(f"{zlayer} access trust add {shlex.join(rule)} --client {client}", folder)
    )
    if provider == "github":
        steps = printed["jobs"]["deploy"]["steps"][1:]
        lines, variables = [step["run"] for step in steps], steps[-1]["env"]
        variables["ACTIONS_ID_TOKEN_REQUEST_URL"] = f"{ci.issuer.url}/token?api-version=2.0"
        variables["ACTIONS_ID_TOKEN_REQUEST_TOKEN"] = REQUEST_SECRET
    else:
        job = printed["deploy shop"]
        lines, variables = [line for line in job["script"] if not line.startswith("apk ")], job["variables"]
        ci.issuer.job = GITLAB_JOB
        variables["ZLAYER_ID_TOKEN"] = ci.issuer.token(job["id_tokens"]["ZLAYER_ID_TOKEN"]["aud"])
    (trusted := tmp_path / "trusted.pem").write_bytes(SYSTEM_CAS + ci.issuer.ca.read_bytes())
    variables |= {name: value for name, value in os.environ.items() if name.startswith("PIP_")}
    path = f"{folder}/.local/bin:/usr/bin:/bin"
    await run_script("\n".join(lines), folder, **variables, PATH=path, SSL_CERT_FILE=str(trusted))
    assert [one.name for one in ci.remote.plane.deployments.list()] == ["shop"]


@pytest.mark.parametrize("provider", ["github", "gitlab"])
async def test_the_branches_of_bots_get_no_preview(ci: Ci, provider: str) -> None:
    rule = (provider, "acme/shop", "--deployment", "shop", "--previews", "--issuer", ci.issuer.url)
    added = await ci.remote.plane.zlayer("access", "trust", "add", *rule, "--client", "https://git.example/z@v1")
    printed = yaml.safe_load(added.out)
    assert "git+https://git.example/z@v1#subdirectory=client" in added.out
    if provider == "github":
        assert printed[True]["push"]["branches"][:3] == ["**", "!dependabot/**", "!renovate/**"]  # YAML reads `on` so
        assert printed["jobs"]["remove"]["steps"][-1]["run"] == 'zlayer down shop --preview="$BRANCH"'
    else:
        assert printed["preview shop"]["rules"][0]["if"].endswith(r"!~ /^(dependabot|renovate)\//")
