"""The history of one node: a deploy that breaks a path, the search in logs, and faults of the history itself."""

import re
import subprocess

import pytest
from rig.instance import ROOT, Instance
from rig.node.history import APP, history_of, shop, shop_service, visit
from rig.observability.problem_watch import HOOK_PORT, QUICK, list_of
from rig.observability.receivers import WebReceiver
from rig.small_machine import use_small_disk
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def wait_for_requests(node: Instance, count: int) -> None:
    node.wait(lambda: history_of(node)["total"]["requests"] == count, f"{count} requests in the history")


def test_a_deploy_that_breaks_one_path_is_reported_once_with_its_rollback(instance: Instance) -> None:
    node, problem = instance, "path/revision 2 of shop"
    node.preparation = QUICK
    node.start()
    channel = node.space.socket()
    channel.bind(("127.0.0.1", HOOK_PORT))
    with WebReceiver(channel) as hook:

        def sent() -> list[str]:
            return [one["state"] for message in hook.messages for one in message["problems"] if one["id"] == problem]

        node.zlayer("notify", "add", "hook", f"http://127.0.0.1:{HOOK_PORT}/")
        node.deploy(shop())
        visit(node, ["/checkout", "/cart", "/products/1", "/never"] * 3)
        node.deploy(shop(broken="/checkout", closed="/cart"))
        no_evidence = ["/cart", "/products/1?q=%00", "/never", "/wp-login.php"]
        visit(node, [*no_evidence, "/checkout?card=secret", *["/"] * 5] * 12)
        node.wait(lambda: "12 of 12" in list_of(node).get(problem, {}).get("cause", ""), "the warning")
        assert list_of(node)[problem]["cause"] == "12 of 12 requests got a status 5xx; it worked with revision 1"
        for command in (["status"], ["status", "shop"], ["why", "shop"]):
            text = node.zlayer(*command).stdout  # exits with 0
            assert "GET /checkout of shop/web fails with revision 2" in text, text
            assert "zlayer rollout undo shop --to 1" in text, text
        # A server that stops before it has recorded the delivery sends the message again
        node.wait(lambda: sent() and node.json("notify", "ls")[0]["sent_at"], "the delivered message")
        node.stop_server()
        node.start()
        wait_for_requests(node, 132)
        node.wait(lambda: problem in list_of(node), "the warning after a restart")
        page = node.zlayer("why", "shop/web", "--since", "1h").stdout
        assert re.search(r"GET /checkout +15 +12 .* revision 2", page), page
        assert "secret" not in page
        node.zlayer(*list_of(node)[problem]["command"].split()[1:])
        assert visit(node, ["/checkout"]) == {200: 1}
        node.wait(lambda: "resolved" in sent(), "the end of the problem")
        assert (sent(), problem in list_of(node)) == (["new", "resolved"], False)

    visit(node, ["/old"] * 2)
    node.zlayer("down", "shop", "--yes")
    node.deploy(shop())
    visit(node, ["/new"] * 2)
    wait_for_requests(node, 2)
    assert [path["path"] for path in history_of(node)["paths"]] == ["GET /new"]


def test_a_search_covers_replaced_replicas_and_runs_and_continues_with_new_lines(shared: Instance) -> None:
    job = {"rtype": "job", "image": service("web:v1")["image"], "command": {"args": ["echo", "paymenterror job"]}}
    shared.deploy(shop(broken="/checkout"))
    visit(shared, ["/checkout", *["/"] * 200])
    shared.deploy(deployment("shop", web=shop_service(), report=job))
    grep, matches = ("--grep", "PAYMENTerror"), ["web.1 | PaymentError /checkout", "report.1 | paymenterror job"]
    shared.wait(lambda: "succeeded" in shared.zlayer("job", "ls").stdout, "the run")
    assert shared.zlayer("logs", "shop", *grep).stdout.splitlines() == matches
    for target in ("shop/report", "shop/report/1"):
        assert shared.zlayer("logs", target, *grep).stdout.splitlines() == matches[1:]
    cut = shared.zlayer("logs", "shop", *grep, "-n", "1")
    assert (cut.stdout.splitlines(), "matches before the last 1" in cut.stderr) == (matches[1:], True)
    with subprocess.Popen(
        [*shared.command(), "logs", "shop/web", "-f", *grep], stdout=subprocess.PIPE, cwd=ROOT
    ) as child:
        try:
            assert child.stdout.readline() == b"web.1 | PaymentError /checkout\n"
            visit(shared, ["/", "/never"])
            assert child.stdout.readline() == b"web.1 | PaymentError /never\n"
        finally:
            child.kill()
    assert "meanwhile: shop/report ran from" in shared.zlayer("why", "shop", "--since", "30d").stdout
    for words in (
        "logs shop --grep=",
        "why shop --since 31d",
        "why shop --since 1h --until 2h",
        "why shop/web/1 --until 1h",
    ):
        assert shared.zlayer(*words.split(), check=False).returncode == 2
    for query in ("since_s=nan", "since_s=inf", "until_s=nan", "until_s=4000"):
        assert shared.api("GET", f"/api/v1/deployments/shop/history?{query}").status == 400


def test_the_history_has_outages_kills_and_refusals_but_no_errors_of_maintenance(instance: Instance) -> None:
    node = instance
    node.preparation = QUICK
    node.start()
    leak = "trap exit TERM; while [ ! -e /data/full ]; do sleep 0.1; done; python3 -c 'b\"x\" * 2**28'"
    database = service(
        command={"entrypoint": ["sh", "-c", leak]},
        endpoints=[],
        health={},
        volumes=[{"name": "data", "target": "/data"}],
        resources={"memory": "32Mi"},
    )
    web = shop_service(depends=[{"service": "db"}], endpoints=endpoint(limits={"rate": "20/m"}))
    node.deploy(deployment("shop", web=web, db=database))
    node.zlayer("maintenance", "on", "shop/web")
    node.wait(lambda: visit(node, ["/cart"]) == {503: 1}, "the maintenance page")
    assert visit(node, ["/cart"] * 3) == {503: 3}
    node.zlayer("maintenance", "off", "shop/web")
    node.wait(lambda: visit(node, ["/cart"]) == {200: 1}, "the end of the maintenance")

    (full := node.data / "volumes/shop/data/full").touch()
    node.wait(lambda: "service/shop/db" in list_of(node), "the outage")
    assert visit(node, ["/never"] * 3) == {500: 3}
    limited = visit(node, ["/login"] * 30)[429]
    node.wait(lambda: node.replicas("shop/db")[0]["restarts"] >= 3, "three kills")
    full.unlink()
    node.wait(lambda: "service/shop/db" not in list_of(node), "the end of the outage")

    page = node.zlayer("why", "shop/web", "--since", "1m").stdout
    head, outages, table, _ = page.split("\n\n")
    assert "3 with a status 5xx" in head
    assert outages.startswith("meanwhile: shop/db was down from"), page
    assert re.search(r"meanwhile: shop/db was killed [3-9] times for lack of memory", outages), page
    assert "revision" not in table
    assert re.search(rf"GET /login +30 +0 .* 0 +{limited}\n", f"{table}\n"), page


def test_a_path_that_stops_working_is_a_warning_that_names_a_stopped_need(shared: Instance) -> None:
    app = APP.replace('os.environ["BROKEN"]', '"/cart" if os.path.exists("/tmp/x") else ""')
    web = shop_service(depends=[{"service": "cache"}]) | {"command": {"entrypoint": ["python3", "-c", app]}}
    shared.deploy(deployment("shop", web=web, cache=service(endpoints=[])))
    visit(shared, ["/", "/cart"] * 12)
    wait_for_requests(shared, 24)
    shared.zlayer("exec", "shop/web", "--", "python3", "-c", "open('/tmp/x', 'w')")
    assert visit(shared, ["/", "/", "/", "/cart", "/never"] * 12) == {200: 36, 500: 24}
    shared.wait(lambda: "GET /cart of shop/web fails" in shared.zlayer("status").stdout, "the warning")
    assert "/never" not in shared.zlayer("status").stdout
    assert "GET /cart of shop/web fails" in shared.zlayer("why", "shop/web").stdout.splitlines()[0]

    shared.zlayer("stop", "shop/cache")
    for command in (["status"], ["why", "shop/web"]):
        assert re.search("shop/cache was stopped.*GET /cart", shared.zlayer(*command).stdout)
    shared.zlayer("exec", "shop/web", "--", "python3", "-c", "import os; os.remove('/tmp/x')")
    assert visit(shared, ["/cart"]) == {200: 1}
    shared.wait(lambda: "failing-path/shop/web" not in list_of(shared), "the end of the warning")


def test_a_deploy_names_a_worker_that_it_had_to_kill(shared: Instance) -> None:
    def deploy(script: str) -> str:
        fields = {"command": {"entrypoint": ["sh", "-c", script]}, "endpoints": [], "health": {}}
        return shared.deploy(deployment("shop", worker=service(**fields, stop={"grace": "1s"}))).stderr

    deploy("trap '' TERM; sleep 600")
    assert "services.worker: the worker was killed 1 s after" in deploy("trap exit TERM; sleep 600 & wait")
    assert "killed" not in deploy("trap exit TERM; sleep 601 & wait")


@pytest.mark.long
def test_the_history_continues_on_a_full_disk_and_after_damage(instance: Instance) -> None:
    node = instance
    use_small_disk(node, 1500)
    node.start()
    node.deploy(shop())
    node.inside("sh", "-c", f"for n in 1 2; do cat /dev/zero >>{node.data}/filler; sync -f {node.data}; done")
    assert visit(node, ["/"] * 30) == {200: 30}
    node.stop_server()
    node.inside("rm", f"{node.data}/filler")
    node.simulate_reboot(keeps=node.data)  # the proxy's counters are lost
    node.start()
    wait_for_requests(node, 30)
    node.inside("sh", "-c", f"yes | head -c 100000 >{node.data}/history/history-1.db")
    node.deploy(shop(closed="/cart"))
    assert visit(node, ["/"] * 5) == {200: 5}
    wait_for_requests(node, 5)
