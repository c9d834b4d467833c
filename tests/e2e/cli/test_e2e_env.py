"""`zlayer env` with real containers."""

import json

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

ODD = "marmot 'b' \"c\" $d ${S:e} \\f\nsecond line \u00e4\U0001f511"
SERVER = '[ -z "$CRASH" ] && exec httpd -f -p 8080'


def test_a_value_arrives_unchanged_and_one_that_breaks_the_app_is_rolled_back(shared: Instance) -> None:
    file = deployment("shop", web=service("web:v1", command={"entrypoint": ["sh", "-c", SERVER], "args": []}))
    shared.deploy(file)
    done = shared.zlayer("env", "set", "shop", "ODD", "--service", "web", piped=ODD)
    assert done.stdout.startswith("shop revision 2: web is ready in ")
    failed = shared.zlayer("env", "set", "shop", "CRASH=1", "ODD=other", "--service", "web", check=False, timeout_s=120)
    assert (failed.returncode, "revision 2 serves again" in failed.stderr) == (1, True)
    shared.deploy(file)
    assert shared.zlayer("exec", "shop/web", "--", "sh", "-c", 'printf %s "$CRASH$ODD"').stdout == ODD
    shown = [shared.json(*words) for words in (("env", "ls", "shop"), ("describe", "shop"), ("events", "shop"))]
    assert "marmot" not in json.dumps(shown) + shared.log_end(1_000_000)
    shared.zlayer("env", "rm", "shop", "ODD")
    assert shared.zlayer("exec", "shop/web", "--", "sh", "-c", 'printf %s "${ODD-unset}"').stdout == "unset"
