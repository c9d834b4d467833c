"""Forms add a domain, change memory and add a database: to an app of the dashboard, a project and a pasted file."""

import json
from pathlib import Path

import pytest
import yaml
from e2e.api.test_e2e_dashboard import linked, open_page
from e2e.api.test_e2e_dashboard_new_app import COMPOSE, PASSWORD, RUN_S, WEB, agree, fetch, node
from rig.api.browser import Browser, browsing
from rig.api.forms import MARKUP, TRUST, fill, list_faults, look, press, see, signed_in
from rig.data.database import write_image
from rig.instance import Instance
from rig.specs import web

__all__ = ["node"]
pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]


def read_services(node: Instance, name: str) -> dict:
    return yaml.safe_load(node.api("GET", f"/api/v1/deployments/{name}/spec?short_forms=true").body)["services"]


async def read_lines(browser: Browser, name: str, kind: str, values: dict[str, str]) -> dict:
    await browser.run(f"location.hash = '#/deployment/{name}'")
    await press(browser, kind)
    await fill(browser, "change", values)
    await press(browser, "Show the lines")
    return yaml.safe_load(await browser.until("document.querySelector('#lines')?.innerText"))


def merge(base: object, lines: object) -> object:
    if isinstance(base, dict) and isinstance(lines, dict):
        return base | {key: merge(base.get(key), value) for key, value in lines.items()}
    return lines


async def test_forms_edit_the_file_of_an_app_and_show_the_plan_first(node: Instance, tmp_path: Path) -> None:
    node.zlayer("push", str(write_image(tmp_path / "image")), "postgres:17")  # a substitute: there is no registry
    assert node.api("POST", "/api/v1/deployments", json.dumps({"spec": web(replicas=1)})).status == 201
    with linked(node) as link:
        async with browsing(tmp_path, TRUST) as browser:
            await open_page(browser, link, "#/deployment/shop")
            await press(browser, "Add a domain")
            await fill(browser, "change", {"Domain": MARKUP})
            await press(browser, "Show the plan")
            await browser.until("!!document.querySelector('#change [role=alert]')")
            await look(browser, "domain-refused")
            await fill(browser, "change", {"Domain": "shop.test"})
            await press(browser, "Show the plan")
            await see(browser, "revision 1 → 2", "shop.test A ")
            await look(browser, "domain")
            await press(browser, "Deploy", "#change")
            await see(browser, "Needed DNS record", "self-signed")
            node.zlayer("rollout", "status", "shop")
            assert fetch(node, "shop.test")
            assert node.get(host="shop.test")[0] in (301, 308)
            await look(browser, "domains")

            await press(browser, "Change memory")
            await fill(browser, "change", {"Memory in MiB": "96"})
            await press(browser, "Show the plan")
            await press(browser, "Deploy", "#change")
            await press(browser, "Add a database")
            assert read_services(node, "shop")["web"]["resources"] == {"memory": "96Mi"}
            node.zlayer("rollout", "status", "shop")
            await press(browser, "Show the plan")
            await see(browser, "postgres:17", "services.web.env.DATABASE_URL", within_s=RUN_S)
            await look(browser, "database-form")
            await press(browser, "Deploy", "#change")
            await see(browser, "shop is being deployed", "Revisions", within_s=RUN_S)
            services = read_services(node, "shop")
            assert (services["db"], services["web"]["env"]) == ({"postgres": 17}, {"DATABASE_URL": "${URL:db}"})

            async with signed_in(browser, node, "reader"):
                await press(browser, "shop")
                await see(browser, "Needed DNS record")
                assert "Add a domain" not in await browser.text()
                await browser.run("location.hash = '#/change/shop/memory'")
                await see(browser, "Your token may only read")
                assert list_faults(browser) == []


@pytest.mark.long
async def test_a_pasted_file_is_edited_as_text(node: Instance, tmp_path: Path) -> None:
    body = {"name": "blog", "compose": COMPOSE, "env_file": f"DB_PASSWORD={PASSWORD}", "hosts": ["blog.test"]}
    node.api("POST", "/api/v1/repos/pasted", json.dumps(body))
    with linked(node) as link:
        async with browsing(tmp_path, TRUST) as browser:
            await open_page(browser, link, "#/run/blog")
            await press(browser, "Open blog", within_s=RUN_S)
            lines = await read_lines(browser, "blog", "Change memory", {"Memory in MiB": "96"})
            await fill(browser, "pasted", {"compose.yaml": yaml.safe_dump(merge(yaml.safe_load(COMPOSE), lines))})
            await look(browser, "pasted")
            await press(browser, "Show the plan")
            await agree(browser, "Deploy blog?")
            await press(browser, "Open blog", within_s=RUN_S)
            assert read_services(node, "blog")["web"]["resources"]["memory"] == "96Mi"
            assert node.zlayer("exec", "blog/web", "--", "sh", "-c", "echo $DB_PASSWORD").stdout.strip() == PASSWORD

            await press(browser, "Add a domain")
            await see(browser, "Add this record")
            await browser.run(  # within one frame, as on a busy machine
                "(() => { const field = document.querySelector('#change-domain'); field.value = 'news.test';"
                "field.dispatchEvent(new Event('input')); field.form.requestSubmit() })()"
            )
            await agree(browser, "Deploy blog?")
            await press(browser, "Open blog", within_s=RUN_S)
            assert fetch(node, "news.test") == fetch(node, "blog.test") != ""

            async with signed_in(browser, node, "deployer"):
                await browser.run("location.hash = '#/change/blog/compose'")
                await see(browser, "you need an operator's token")
                assert list_faults(browser) == []


@pytest.mark.long
@pytest.mark.parametrize("file", ["zlayer.yaml", "compose.yaml"])
async def test_a_project_gets_lines_that_its_files_accept(node: Instance, tmp_path: Path, file: str) -> None:
    folder = tmp_path / "shop"
    folder.mkdir()
    compose = f"services: {{web: {{image: '{WEB}', ports: ['8090:8080']}}}}"
    (folder / file).write_text(web(replicas=1) if file == "zlayer.yaml" else compose)
    (folder / ".env").write_text(f"DB_PASSWORD={PASSWORD}")
    node.zlayer("push", str(write_image(tmp_path / "image")), "postgres:17")
    node.zlayer("ship", str(folder))
    changes = {
        "Add a domain": ("zlayer.yaml", {"Domain": "shop.test"}),
        "Change memory": (file, {"Memory in MiB": "96"}),
        "Add a database": (file, {}),
    }
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            for kind, (target, values) in changes.items():
                lines = await read_lines(browser, "shop", kind, values)
                await see(browser, f"Merge these lines into {target}")
                written = yaml.safe_load((folder / target).read_text())
                (folder / target).write_text(yaml.safe_dump(merge(written, lines)))
            await look(browser, "lines")
    plan = node.zlayer("plan", str(folder / "zlayer.yaml"), check=False)
    assert [one for one in ("shop.test", "96Mi", "postgres:17", "DATABASE_URL") if one not in plan.stdout] == [], plan
