"""The incidents. Each is a generator: it breaks the shop, yields what zlayer must say, gets the advice, and repairs.

A repair types that advice wherever it is a remedy.
"""

import os
import signal
from collections.abc import Callable, Generator
from typing import NamedTuple

from rig.incidents.shop import Shop


class Expected(NamedTuple):
    """Patterns. `culprit` is the first name in each first line, and `cause` is in that line, too."""

    culprit: str
    cause: str
    history: str  # in the page of `why --since`
    target: str = "shop/web"  # of `why`: the public service, unless that is not affected
    log: str = ""  # the line of a log that `status` and `why` quote
    is_outage: bool = True  # the notification of its end has the times
    is_sent: bool = True  # there is a notification
    is_warning: bool = False  # `status` must exit with 0


Story = Generator[Expected, str, None]
Incident = Callable[[Shop], Story]
WEB_FAILS = "at the same time, most requests to shop/web"
UFW = """table ip filter {
  chain ufw-user-input { tcp dport 22 accept; }
  chain INPUT { type filter hook input priority 0; policy drop; iifname lo accept; ct state established accept;
    jump ufw-user-input; }
}"""

# -- the first week ----------------------------------------------------------------------------------------------------


def a_deploy_breaks_a_path(shop: Shop) -> Story:
    shop.paths = ["/books", "/books", "/orders"]
    shop.wait_for_answers(12)
    shop.services["web"]["env"]["ORDERS"] = "orderz"
    shop.deploy()
    cause = r"GET /orders of shop/web fails with revision \d+"
    advice = yield Expected("shop/web", cause, r"GET /orders .* revision \d+", is_outage=False)
    shop.type_advice(advice)


def a_cron_locks_a_table(shop: Shop) -> Story:
    lock = "set client_connection_check_interval = 100; lock visits; " + "select pg_sleep(1); " * 120
    shop.services["nightly"]["command"]["args"] = ["sql", lock]
    shop.deploy()
    shop.node.zlayer("job", "run", "shop/nightly")
    cause = rf"run \d+ of shop/nightly is in progress; {WEB_FAILS}"
    shop.type_advice((yield Expected("shop/nightly", cause, cause)))


def memory_leaks(shop: Shop) -> Story:
    for _ in range(3):
        restarts = shop.replica("web")["restarts"]
        shop.set_mode("web", "leak")
        shop.node.wait(lambda before=restarts: shop.replica("web")["restarts"] > before, "the kill")
        shop.wait_for_answers(15)
    advice = yield Expected("shop/web", "out of memory: limit 64Mi", "shop/web was killed 3 times", is_outage=False)
    assert "raise `resources.memory` of web" in advice
    shop.services["web"]["resources"]["memory"] = "128Mi"
    shop.write()
    shop.type_advice(advice)


def the_disk_is_full(shop: Shop) -> Story:
    shop.node.zlayer("exec", "shop/worker", "--", "sh", "-c", "dd if=/dev/zero of=/tmp/export bs=64k; true")
    shop.node.wait(lambda: "largest users" in shop.problems().get("disk/node-1", {}).get("cause", ""), "the survey")
    advice = yield Expected("node-1", "the disk of node-1 is", "the disk of node-1 is", is_outage=False)
    assert "shop/worker" in advice
    shop.type_advice(advice)


def the_database_is_down(shop: Shop) -> Story:
    settings = f"{shop.node.data}/volumes/shop/data/db/postgresql.conf"
    shop.node.inside("sh", "-c", f"echo 'max_connections = many' >>{settings}")
    os.kill(shop.replica("db")["pid"], signal.SIGINT)
    yield Expected("shop/db", "exited with code 1", "shop/db was down from", log="FATAL: +configuration file")
    shop.node.inside("sed", "-i", "$d", settings)


# -- what web needs ----------------------------------------------------------------------------------------------------


def the_database_is_stopped(shop: Shop) -> Story:
    shop.node.zlayer("scale", "shop/db", "0")
    cause = f"shop/db was stopped by an operator.*; {WEB_FAILS}"
    shop.type_advice((yield Expected("shop/db", cause, cause)))


def the_database_is_frozen(shop: Shop) -> Story:
    shop.node.zlayer("freeze", "shop/db")
    cause = f"shop/db/1 is (frozen|finishing).*; {WEB_FAILS}"
    shop.type_advice((yield Expected("shop/db", cause, cause)))


def the_database_hangs(shop: Shop) -> Story:
    shop.services["db"]["health"] |= {"timeout": "1s", "retries": 1}  # sooner than the requests count as failing
    shop.deploy()
    pid = shop.replica("db")["pid"]
    os.kill(pid, signal.SIGSTOP)
    try:
        yield Expected("shop/db", "did not exit within|no response", "shop/db was down from")
    finally:
        os.kill(pid, signal.SIGCONT)


def the_database_lacks_memory(shop: Shop) -> Story:
    shop.services["db"]["resources"] = {"memory": "6Mi"}
    shop.services["db"]["update"] = {"min_healthy_time": "0s", "auto_rollback": False}
    shop.services["db"]["env"] = {"SMALL": "1"}
    shop.deploy("--detach")
    advice = yield Expected("shop/db", "out of memory: limit 6Mi", "shop/db was killed")
    assert "raise `resources.memory` of db" in advice
    shop.reset_file()
    shop.type_advice(advice)


def the_api_crashes_at_its_start(shop: Shop) -> Story:
    shop.set_mode("api", "break")
    yield Expected("shop/api", "exited with code 1", "shop/api was down from", log="TypeError: the setting PORT")
    shop.node.zlayer("restart", "shop/api")


def the_api_is_stopped(shop: Shop) -> Story:
    shop.node.zlayer("stop", "shop/api")
    cause = f"shop/api was stopped by an operator.*; {WEB_FAILS}"
    shop.type_advice((yield Expected("shop/api", cause, cause)))


def the_api_is_paused(shop: Shop) -> Story:
    shop.node.zlayer("proxy", "pause", "shop/api")
    cause = "shop/api is paused"
    shop.type_advice((yield Expected("shop/api", cause, cause)))


def the_api_answers_with_errors(shop: Shop) -> Story:
    shop.set_mode("api", "fail")
    yield Expected("shop/api", "most requests to shop/api fail", "most requests to shop/api fail")
    shop.set_mode("api", "ok")


def the_api_is_not_restarted(shop: Shop) -> Story:
    shop.services["api"]["errors"] = {"on_panic": {"action": "shutdown"}}
    shop.deploy()
    shop.set_mode("api", "exit")
    shop.type_advice((yield Expected("shop/api", "exited with code 1", "shop/api was down from")))


# -- web itself --------------------------------------------------------------------------------------------------------


def web_hangs(shop: Shop) -> Story:
    shop.set_mode("web", "hang")
    yield Expected("shop/web", "most requests to shop/web get no answer", "shop/web get no answer")
    shop.set_mode("web", "ok")


def one_of_two_replicas_hangs(shop: Shop) -> Story:
    shop.services["web"]["scale"] = {"mode": "fixed", "replicas": 2}
    shop.deploy()
    shop.wait_for_answers(12)
    shop.set_mode("web", "hang")
    cause = r"shop/web/\d hangs"
    shop.type_advice((yield Expected("shop/web", cause, cause, is_warning=True)))


def web_crashes_at_its_start(shop: Shop) -> Story:
    shop.set_mode("web", "break")
    yield Expected("shop/web", "exited with code 1", "shop/web was down from", log="TypeError: the setting PORT")
    shop.node.zlayer("restart", "shop/web")


# -- visitors who get no server error ---------------------------------------------------------------------------------


def a_rate_limit_refuses_visitors(shop: Shop) -> Story:
    (endpoint,) = shop.services["web"]["endpoints"]
    endpoint["limits"] = {"rate": "1/s"}
    shop.deploy()
    cause = "the rate limit of shop/web refuses most visitors"
    advice = yield Expected("shop/web", cause, cause, is_outage=False, is_warning=True)
    assert "raise `limits.rate` of web" in advice
    endpoint["limits"] = {"rate": "100/s"}
    shop.write()
    shop.type_advice(advice)


def a_deploy_removes_the_host(shop: Shop) -> Story:
    (endpoint,) = shop.services["web"]["endpoints"]
    endpoint["host"] = ["example.test", "www.example.test"]
    shop.host = "www.example.test"
    shop.deploy()
    shop.wait_for_answers(30)
    endpoint["host"] = ["example.test"]
    shop.deploy()
    cause = "shop/web no longer serves www.example.test"
    advice = yield Expected("shop/web", cause, cause, is_outage=False, is_warning=True)
    assert "add www.example.test to `host` of web" in advice
    endpoint["host"].append("www.example.test")
    shop.write()
    shop.type_advice(advice)


def visitors_give_up_on_a_path(shop: Shop) -> Story:
    shop.paths = ["/books", "/books", "/books", "/orders"]
    shop.wait_for_answers(12)
    shop.set_mode("web", "slow")
    cause = "visitors give up on GET /orders of shop/web"
    advice = yield Expected("shop/web", cause, cause, is_outage=False, is_sent=False, is_warning=True)
    assert "/orders" in shop.type_advice(advice)
    shop.set_mode("web", "ok")


# -- deploys -----------------------------------------------------------------------------------------------------------


def _fail_deploy(shop: Shop, expected: Expected) -> Story:
    """Deploy the broken file, and then the healthy one. The deploy itself gives the advice of `status` and `why`."""
    failed = shop.deploy(check=False)
    assert failed.returncode == 1, failed
    advice = yield expected
    assert f"Try: {advice}" in " ".join(failed.stderr.split()) or f"try: {advice}" in failed.stderr, failed.stderr
    shop.reset_file()
    if "zlayer deploy" in advice:
        shop.type_advice(advice)
    else:
        shop.deploy()


def a_deploy_names_no_image(shop: Shop) -> Story:
    shop.services["web"]["image"]["name"] += "0"
    yield from _fail_deploy(shop, Expected("shop/web", "echo:v10", "echo:v10", is_outage=False))


def a_deploy_crashes(shop: Shop) -> Story:
    shop.services["web"]["env"]["BROKEN"] = "1"
    cause = r"crashed \d+ times: exited with code 1"
    yield from _fail_deploy(shop, Expected("shop/web", cause, cause, log="TypeError: the setting", is_outage=False))


def a_deploy_asks_for_too_much(shop: Shop) -> Story:
    shop.services["web"]["resources"]["memory"] = "4000Gi"
    shop.services["web"]["env"]["LARGE"] = "1"
    yield from _fail_deploy(shop, Expected("shop/web", "no node.*memory", "no node.*memory", is_outage=False))


def a_migration_fails(shop: Shop) -> Story:
    shop.add_migration("select 1")
    shop.deploy()
    shop.reset_file()
    shop.add_migration("alter table bookz add price int")
    cause = r"migrate( has failed)?: run \d+ failed"
    yield from _fail_deploy(shop, Expected("", cause, cause, log='"bookz" does not exist', is_outage=False))


# -- the machine -------------------------------------------------------------------------------------------------------


def the_node_is_left_drained(shop: Shop) -> Story:
    shop.node.zlayer("node", "drain", "node-1", "--force", "--no-wait")
    shop.type_advice((yield Expected("", "node-1(, which)? is drained", "is drained")))


def the_firewall_drops_the_port(shop: Shop) -> Story:
    shop.node.inside("nft", UFW)
    advice = yield Expected("node-1", "drops visitors of port 8080", "drops visitors of port 8080", is_outage=False)
    assert advice == "ufw allow 8080/tcp"
    shop.node.inside("nft", "delete table ip filter")


# -- what visitors do not notice ---------------------------------------------------------------------------------------


def a_cron_fails(shop: Shop) -> Story:
    shop.services["nightly"]["command"]["args"] = ["sql", "delete from carts"]
    shop.services["nightly"]["job"] = {"retries": 0}
    shop.deploy()
    shop.node.zlayer("job", "run", "shop/nightly")
    advice = yield Expected("shop/nightly", "exited with code 1", "shop/nightly ran", "shop", is_outage=False)
    shop.sql("create table carts (id int)")
    shop.type_advice(advice)


FIRST_WEEK: tuple[Incident, ...] = (
    a_deploy_breaks_a_path,
    a_cron_locks_a_table,
    the_disk_is_full,
    the_database_is_down,
)
OTHERS: tuple[Incident, ...] = (
    memory_leaks,
    the_database_is_stopped,
    the_database_is_frozen,
    the_database_hangs,
    the_database_lacks_memory,
    the_api_crashes_at_its_start,
    the_api_is_stopped,
    the_api_is_paused,
    the_api_answers_with_errors,
    the_api_is_not_restarted,
    web_hangs,
    one_of_two_replicas_hangs,
    web_crashes_at_its_start,
    a_rate_limit_refuses_visitors,
    a_deploy_removes_the_host,
    visitors_give_up_on_a_path,
    a_deploy_names_no_image,
    a_deploy_crashes,
    a_deploy_asks_for_too_much,
    a_migration_fails,
    the_node_is_left_drained,
    the_firewall_drops_the_port,
    a_cron_fails,
)
