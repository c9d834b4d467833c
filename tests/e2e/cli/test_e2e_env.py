"""`zlayer env` with real containers."""

import json
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

ODD = "marmot 'b' \"c\" $d ${S:e} \\f\nsecond line \u00e4\U0001f511"
SERVER = '[ -z "$CRASH" ] && exec httpd -f -p 8080'
QUICK_PROJECT = """\
version: v1
deployment: mail
compose: [compose.yaml]
services:
  web: {update: {min_healthy_time: 0s}, stop: {grace: 1s, drain: 0s}}
"""


def test_a_value_arrives_unchanged_and_one_that_breaks_the_app_is_rolled_back(shared: Instance) -> None:
    file = deployment("shop", web=service("web:v1", command={"entrypoint": ["sh", "-c", SERVER], "args": []}))
    shared.deploy(file)
    done = shared.zlayer("env", "set", "shop", "ODD", "--service", "web", piped=ODD)
    assert done.stdout.startswith("shop revision 2: web is ready in ")
    failed = shared.zlayer("env", "set", "shop", "CRASH=1", "ODD=other", "--service", "web", check=False, timeout_s=120)
    assert (failed.returncode, "revision 2 serves again" in failed.stderr) == (1, True)
    assert "The change of CRASH and ODD is undone" in failed.stderr
    assert "zlayer env set shop CRASH ODD --service web" in failed.stderr
    shared.deploy(file)
    assert shared.zlayer("exec", "shop/web", "--", "sh", "-c", 'printf %s "$CRASH$ODD"').stdout == ODD
    shown = [shared.json(*words) for words in (("env", "ls", "shop"), ("describe", "shop"), ("events", "shop"))]
    assert "marmot" not in json.dumps(shown) + shared.log_end(1_000_000)
    shared.zlayer("env", "rm", "shop", "ODD")
    assert shared.zlayer("exec", "shop/web", "--", "sh", "-c", 'printf %s "${ODD-unset}"').stdout == "unset"


def test_a_compose_project_gets_the_value_inside_its_variables_and_its_time_zone(
    shared: Instance, tmp_path: Path
) -> None:
    environment = {"MAILER_DSN": "smtp://shop:${SMTP_PASSWORD}@${MAIL_HOST:-mail}", "TZ": "Asia/Tokyo"}
    web = {"image": service("web:v1")["image"]["name"], "environment": environment}
    web["volumes"] = ["/etc/localtime:/etc/localtime:ro"]
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    (tmp_path / ".env").write_text("SMTP_PASSWORD=leaked-1182\n")
    (file := tmp_path / "zlayer.yaml").write_text(QUICK_PROJECT)
    shared.zlayer("deploy", str(file))
    shared.zlayer("env", "set", "mail", "SMTP_PASSWORD", piped="marmot$1\n")
    shared.zlayer("deploy", str(file))
    seen = shared.zlayer("exec", "mail/web", "--", "sh", "-c", 'echo "$MAILER_DSN"; date +%z').stdout
    assert seen.split() == ["smtp://shop:marmot$1@mail", "+0900"]
    commands = (("env", "ls", "mail"), ("describe", "mail"), ("events", "mail"), ("rollout", "history", "mail"))
    shown = json.dumps([shared.json(*words) for words in (*commands, ("plan", str(file)))]) + shared.log_end(1_000_000)
    assert ("marmot" in shown, "leaked" in shown) == (False, False)
