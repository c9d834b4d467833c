"""`zlayer env`, and the deployment's name in a project's folder, against the real API."""

import itertools
import json
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace
from rig.cli.team import IMAGE, Sender, Server
from rig.control.fake_nodes import shop

from zlayer.config import SpecLimits
from zlayer.model.deployment import Deployment, Endpoint, FixedScale, ImageSpec, Job, Service
from zlayer.model.previews import PreviewPolicy
from zlayer.model.security.secrets import SecretRequest
from zlayer.spec import parse
from zlayer.spec.reference import built_image_name

pytestmark = pytest.mark.root

ODD = "a 'b' \"c\" $d ${S:e} \\f\n\u00e4\U0001f511"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with Server(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def laptop(server: Server, tmp_path: Path) -> Sender:
    return Sender(server, tmp_path / "laptop", f"shop{next(_numbers)}")


def built(name: str, **more: object) -> Service:
    service = shop(f"zlayer.local/shop/{name}:0123456789ab", FixedScale(replicas=1), endpoints=()).services["web"]
    return replace(service, name=name, **more)


def deploy(sender: Sender, *services: Service, name: str = "", **more: object) -> None:
    """Admit an app with a built web and worker, and another maker's image, unless `services` replace them."""
    usual = (built("web"), built("worker"), built("search", image=ImageSpec(name=IMAGE)))
    spec = Deployment(name=name or sender.name, services={one.name: one for one in (*usual, *services)}, **more)
    plane = sender.server.plane
    sender.server.call(plane.admission.admit(spec, generate=plane.secrets.generate))
    sender.server.call(plane.until(lambda: plane.deployments.get(spec.name).is_settled))


def env(sender: Sender, verb: str, *words: str, code: int = 0, **options: object) -> str:
    result = sender.type("env", verb, sender.name, *words, **options)
    assert result.code == code, result.said
    return result.said


def given(sender: Sender, name: str, deployment: str = "") -> dict[str, str]:
    """Return the value of a variable by service."""
    server, deployment = sender.server, deployment or sender.name
    services = server.read(lambda: server.plane.deployments.record(deployment).spec.services)
    values = {service: server.env(deployment, service).get(name) for service in services}
    return {service: value for service, value in values.items() if value is not None}


def test_variables_go_to_the_apps_own_services_in_one_revision_and_no_output_has_a_value(laptop: Sender) -> None:
    mask = built("mask", rtype="job", job=Job(on_deploy="register"))
    database = built("db", env={"POSTGRES_PASSWORD": "x"}, image=ImageSpec(name="postgres:17"))
    deploy(laptop, mask, database, previews=PreviewPolicy(data="production", prepare="mask"))
    said = env(laptop, "set", f"ODD={ODD}", "LEVEL=marmot", "EMPTY=")
    assert f"{laptop.name} revision 2: web and worker are ready in " in said
    assert (given(laptop, "ODD"), given(laptop, "EMPTY")) == ({"web": ODD, "worker": ODD}, {"web": "", "worker": ""})
    assert env(laptop, "set", "LEVEL=marmot").endswith("nothing has changed\n")
    deploy(laptop, built("mailer"))
    assert list(given(laptop, "LEVEL")) == ["web", "worker", "mailer"]
    commands = (("env", "ls"), ("env", "ls", "-o", "json"), ("events",), ("describe",), ("rollout", "history"))
    shown = "".join(laptop.type(*words, laptop.name).said for words in commands) + laptop.type("access", "log").said
    assert ("marmot" in shown + str(laptop.server.list_revisions(laptop.name)), "change-variables" in shown) == (
        False,
        True,
    )
    assert "LEVEL: ${LEVEL}" in laptop.type("export", "compose", laptop.name).said.replace('"', "")


def test_a_plan_before_the_build_keeps_the_variables(laptop: Sender, server: Server) -> None:
    deploy(laptop)
    env(laptop, "set", "KEY=1")
    unbuilt = built("web", image=ImageSpec(name=built_image_name("shop", "web")))
    plan = server.call(server.plane.admission.preview(Deployment(name=laptop.name, services={"web": unbuilt})))
    assert [change.field for change in plan.fields if ".web." in change.field] == ["services.web.image.name"]


def test_a_later_value_stays_with_the_named_services(laptop: Sender) -> None:
    deploy(laptop)
    env(laptop, "set", "KEY=1", "--service", "search")
    env(laptop, "set", "KEY=2")
    assert given(laptop, "KEY") == {"search": "2"}
    assert "KEY is removed from search" in env(laptop, "set", "KEY=3", "--service", "web")
    assert "its services: search, web, worker" in env(laptop, "set", "KEY=4", "--service", "wbe", code=1)


def test_an_undo_takes_back_only_the_values_of_the_last_revision_also_for_later_deploys(laptop: Sender) -> None:
    deploy(laptop)
    for words in (("set", "A=1"), ("set", "A=2", "B=1")):
        env(laptop, *words)
    assert "lacks the variables B" in laptop.type("rollout", "undo", laptop.name).said
    deploy(laptop, built("web", labels={"new": "1"}))
    assert (given(laptop, "A")["web"], given(laptop, "B")) == ("1", {})
    env(laptop, "set", "A=3", "B=2")
    assert "not as in revision 2: variable A" in laptop.type("rollout", "undo", laptop.name, "--to", "2").said
    assert (given(laptop, "A")["web"], given(laptop, "B")["web"]) == ("3", "2")


def test_an_undo_past_a_new_address_filter_needs_a_yes(laptop: Sender, server: Server) -> None:
    public = Endpoint(name="web", protocol="http", port=80, expose="public", hosts=(f"{laptop.name}.test",))
    filtered = msgspec.structs.replace(public, allow=("192.0.2.7/32",))
    for version, endpoint in enumerate((public, filtered, filtered)):
        deploy(laptop, built("web", endpoints=(endpoint,), labels={"version": str(version)}))
    refused = laptop.type("rollout", "undo", laptop.name, "--to", "1")
    assert (refused.code, "would lose its present `allow`" in refused.said, server.revision(laptop.name)) == (
        2,
        True,
        3,
    )
    assert laptop.type("rollout", "undo", laptop.name, "--to", "1", "--yes").code == 0


def test_variables_outlast_down_and_a_limited_key_may_not_change_them(laptop: Sender, server: Server) -> None:
    deploy(laptop)
    env(laptop, "set", "A=1")
    server.down(laptop.name)
    assert "for the next deploy" in env(laptop, "set", "A=2")
    assert "unknown whether its file gives B" in env(laptop, "set", "B=2", code=1)
    deploy(laptop)
    assert (given(laptop, "A")["web"], given(laptop, "B")) == ("2", {})
    for role, deployments in (("deployer", ()), ("operator", (laptop.name,))):
        laptop.token = server.call(server.remote.token(role, *deployments))
        env(laptop, "set", "A=3", code=1)
        assert "zlayer env" in env(laptop, "ls")


def test_a_variable_has_one_source(laptop: Sender, server: Server) -> None:
    own, shared = f"{laptop.name}-own", f"{laptop.name}-shared"
    for secret, grant in ((own, (laptop.name,)), (shared, ("*",))):
        server.call(server.plane.secrets.put(secret, SecretRequest(text="first", grant=grant)))
    variables = {"OWN": f"$S:{own}", "SHARED": f"$S:{shared}", "PLAIN": "1"}
    deploy(laptop, built("web", env=variables))
    env(laptop, "set", "OWN=second", "LATER=stored")
    assert (given(laptop, "OWN"), server.revision(laptop.name)) == ({"web": "second"}, 2)
    assert f"for all deployments: zlayer secret rotate {shared}" in env(laptop, "set", "NEW=1", "SHARED=2", code=1)
    assert "services.web.env.PLAIN" in env(laptop, "set", "PLAIN=2", code=1)
    assert "services.web.env.PLAIN" in env(laptop, "rm", "PLAIN", code=1)
    assert given(laptop, "NEW") == {}
    deploy(laptop, built("web", env=variables | {"LATER": "file"}))
    assert given(laptop, "LATER") == {"web": "file", "worker": "stored"}
    spec = server.read(lambda: server.plane.deployments.record(laptop.name).spec)
    assert "LATER of web comes from the file" in server.read(lambda: server.plane.admission.variable_warnings(spec))[0]
    rows = json.loads(env(laptop, "ls", "-o", "json"))
    assert [(row["source"], row["services"]) for row in rows if row["name"] == "LATER"] == [
        ("file", ["web"]),
        ("stored", ["worker"]),
    ]


def test_each_environment_has_its_own_and_all_previews_share_theirs(laptop: Sender) -> None:
    name = laptop.name
    deploy(laptop, built("web", env={"INHERITED": "1"}), previews=PreviewPolicy())
    laptop.write({"zlayer.yaml": f"deployment: {name}\nenvironments: {{staging: {{}}}}\n"})
    assert "has no environment stagin" in env(laptop, "set", "KEY=1", "--env", "stagin", code=1)
    advised = env(laptop, "set", "INHERITED=2", "--env", "staging", code=1).split("`")[1]
    web = "{image: {name: 'a:1'}, env: {INHERITED: $S:live}}"
    file = f"version: v1\ndeployment: shop\nservices: {{web: {web}}}\nenvironments: {{staging: {{{advised}}}}}"
    specs = [parse(file.encode(), source="", limits=SpecLimits(), environment=one).require() for one in ("", "staging")]
    assert [list(spec.services["web"].env) for spec in specs] == [["INHERITED"], []]
    env(laptop, "set", "KEY=live", "ONLY=production")
    assert "for the next deploy" in env(laptop, "set", "KEY=staging", "--env", "staging")
    deploy(laptop, name=f"{name}-staging", base=name, environment="staging")
    for branch in "ab":
        deploy(laptop, name=f"{name}-preview-{branch}", base=name, environment="preview", branch=branch)
    said = env(laptop, "set", "KEY=test", "--env", "preview")
    assert (said.count("are ready"), "may push a branch" in said) == (2, True)
    others = [f"{name}-staging", f"{name}-preview-a", f"{name}-preview-b"]
    assert [given(laptop, "KEY", one)["web"] for one in (name, *others)] == ["live", "staging", "test", "test"]
    assert [given(laptop, "ONLY", one) for one in others] == [{}, {}, {}]
    assert "--env preview" in laptop.type("env", "set", others[1], "KEY=1").said


def test_an_unrelated_app_with_an_environments_name_gets_none_of_its_variables(laptop: Sender) -> None:
    deploy(laptop)
    laptop.write({"zlayer.yaml": f"deployment: {laptop.name}\nenvironments:\n  staging: {{}}\n"})
    env(laptop, "set", "KEY=1", "--env", "staging")
    deploy(laptop, name=f"{laptop.name}-staging")
    assert given(laptop, "KEY", f"{laptop.name}-staging") == {}


@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
def test_a_dotenv_is_read_as_saved_without_a_laptops_values(laptop: Sender, encoding: str, end: str) -> None:
    deploy(laptop, built("web", env={"KEY": f"$S:{laptop.name}/key"}), generated=(f"{laptop.name}/key",))
    lines = ["export A=pa$$word", "# note", 'B="two', 'lines \u00e4" # why', "C='${x}'", "DEBUG=1", "KEY=dev"]
    lines += ["API=http://localhost:1", "VITE_A=1", "DATABASE_URL=postgres://db.example/x", "D=${UNSET}x", "E="]
    (laptop.path / ".env").write_bytes(end.join(lines).encode(encoding))
    generated, said = given(laptop, "KEY"), env(laptop, "set", "--from-file", ".env")
    assert laptop.server.env(laptop.name, "worker") == {"A": "pa$$word", "B": "two\nlines \u00e4", "C": "${x}"}
    assert all(f"skipped {name} of" in said for name in ("DEBUG", "KEY", "API", "VITE_A", "DATABASE_URL", "D", "E"))
    assert given(laptop, "KEY") == generated


@pytest.mark.parametrize(
    ("words", "code", "advice"),
    [
        (("VITE_API=x",), 1, "image.build.args"),
        (("A", "=", "hunter2"), 2, "no spaces"),
        (("A", "hunter2"), 2, "NAME=VALUE"),
        (("A=1", "--env", "Not a name"), 1, "not the name of an environment"),
        ((), 2, "name a variable"),
    ],
)
def test_a_mistake_is_refused_with_the_remedy(laptop: Sender, words: tuple[str, ...], code: int, advice: str) -> None:
    deploy(laptop)
    said = env(laptop, "set", *words, code=code, answers="")
    assert (advice in said, "hunter2" in said, laptop.server.revision(laptop.name)) == (True, False, 1)


def test_at_a_terminal_the_projects_folder_gives_the_name(laptop: Sender, server: Server) -> None:
    deploy(laptop)
    laptop.write({"zlayer.yaml": f"\ufeffversion: v1\r\ndeployment: '{laptop.name}'\r\n"})
    assert f"using {laptop.name}, from zlayer.yaml" in laptop.type("env", "set", "A=1", answers="").said
    assert f"using {laptop.name}/web," in laptop.type("scale", "--timeout", "1m", "web", "2", answers="").said
    assert (given(laptop, "A")["web"], laptop.type("why", answers="").code) == ("1", 0)
    assert laptop.type("env", "rm", "A", answers="").code == 0
    scripts = [laptop.type(*words).code for words in (("why",), ("scale", "web", "3"))]
    deleting = [laptop.type(*words, answers="y\n").code for words in (("down",), ("rollout", "undo"))]
    assert (scripts, deleting) == ([2, 2], [2, 2])
    assert "there is no deployment shpo" in laptop.type("env", "set", "shpo", "A=1", answers="").said
    deploy(laptop, name="worker")
    assert "using" not in laptop.type("why", "worker", answers="").said
    server.down("worker")


def test_a_change_in_a_project_with_environments_needs_the_name(laptop: Sender) -> None:
    deploy(laptop)
    laptop.write({"zlayer.yaml": f"deployment: {laptop.name}\nenvironments:\n  staging: {{}}\n"})
    refused = laptop.type("env", "set", "A=1", answers="")
    assert (refused.code, f"zlayer env set {laptop.name}" in refused.said) == (2, True)
    assert f"{laptop.name} --env staging" in laptop.type("env", "set", "--env", "staging", "A=1", answers="").said
    assert laptop.type("env", "ls", answers="").code == 0


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (("config:set", "A=1"), "zlayer env set"),
        (("config", "set", "A=1"), "zlayer env set"),
        (("variables",), "zlayer env ls"),
        (("domain",), "`host` in zlayer.yaml"),
        (("open",), "zlayer status"),
        (("connect",), "zlayer db shell"),
    ],
)
def test_a_command_of_another_platform_gets_a_hint(laptop: Sender, words: tuple[str, ...], hint: str) -> None:
    assert hint in laptop.type(*words).said
