"""The dashboard makes apps from a repository, a pasted compose file and an image."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from e2e.api.test_e2e_dashboard import linked, open_page
from rig.api.browser import Browser, browsing
from rig.api.forms import LISTEN, MARKUP, TRUST, fill, list_faults, look, press, see, signed_in
from rig.cli.builder_node import usual_weight
from rig.cli.busybox_project import DOCKERFILE
from rig.cli.git_hosts import QUICK_POLLS, find_deploy_key, gitea, read_repo, ssh_host
from rig.data.database import write_image
from rig.instance import Instance
from rig.specs import deployment, service, web

pytestmark = [pytest.mark.root, pytest.mark.timeout(400)]

RUN_S = 120.0
WEB = "127.0.0.1:3675/zlayer/web:v1"
TRUSTED = "/run/gitea.pem"  # in the node's own /run
PASSWORD = "leaked-7f3a9c1e"
COMPOSE = f"""\
services:
  web:
    image: {WEB}
    ports: ["8090:8080"]
    environment: ["DB_PASSWORD=${{DB_PASSWORD}}"]
    volumes: ["uploads:/uploads"]
volumes: {{uploads: {{}}}}
"""


@pytest.fixture
def node(instance: Instance) -> Iterator[Instance]:
    instance.preparation, instance.extra = QUICK_POLLS, list(LISTEN)
    instance.start()
    with usual_weight(instance.tag):
        yield instance


async def agree(browser: Browser, question: str) -> None:
    await browser.until(f"document.querySelector('#answer h2')?.innerText.includes({question!r})", RUN_S)
    await press(browser, "Yes")


async def read_deploy_key(browser: Browser) -> str:
    return str(await browser.until("document.querySelector('#deploy-key code')?.innerText", RUN_S))


def fetch(node: Instance, host: str) -> str:
    return node.inside("curl", "-sk", "--noproxy", "*", "--connect-to", "::127.0.0.1:443", f"https://{host}/")


@pytest.mark.long
@pytest.mark.release
async def test_a_repository_is_added_on_the_first_page_and_its_push_goes_live(node: Instance, tmp_path: Path) -> None:
    with ssh_host(tmp_path / "host", node.space) as host, linked(node) as link:
        site = host.create("docs")
        site.push({"index.html": "one"})
        async with browsing(tmp_path, TRUST) as browser:
            await open_page(browser, link, "#/")
            await see(browser, "Whoever can push to this branch runs commands as root on the builder")
            await fill(browser, "repository", {"Address": site.url, "Name": "manual", "Domain": "https://Docs.test/"})
            await look(browser, "new-repository")
            await press(browser, "Show the plan")
            await see(browser, "has the host key SHA256:", within_s=RUN_S)
            await agree(browser, "Trust it?")
            host.allow(await read_deploy_key(browser))
            await look(browser, "run-key")
            await press(browser, "I have added the key")
            await agree(browser, "each push to main?")
            await press(browser, "Open manual", within_s=RUN_S)
            assert fetch(node, "docs.test") == "one"

            (site.folder / "index.html").write_text("two")
            site.run("commit", "-qam", MARKUP)
            site.push_ref("HEAD:refs/heads/main")
            commit = site.run("rev-parse", "--short", "HEAD")
            await browser.until(f"/Running commit\\s+{commit}\\s+State\\s+up-to-date/.test(document.body.innerText)")
            await see(browser, MARKUP)
            assert fetch(node, "docs.test") == "two"
            await look(browser, "followed")

            async with signed_in(browser, node, "reader"):
                await press(browser, "manual")
                await see(browser, "Running commit")
                assert "Show the plan" not in await browser.text()
                for way in ("repository", "compose", "image"):
                    await browser.run(f"location.hash = '#/new/{way}'")
                    await browser.until(f"document.querySelector('.tabs [aria-current]')?.href.endsWith('{way}')")
                    assert await browser.run("document.querySelector('main form') === null")
                assert list_faults(browser) == []


@pytest.mark.long
async def test_a_project_at_gitea_is_built_and_its_waiting_push_is_answered(node: Instance, tmp_path: Path) -> None:
    compose = COMPOSE.replace(f"image: {WEB}", "build: .")
    with gitea(node.space) as host, linked(node) as link:
        shop = host.create("shop", by_ssh=True)
        shutil.copy("/usr/bin/busybox", shop.folder / "busybox")
        shop.push({"Dockerfile": DOCKERFILE, "www/index.html": "one", "compose.yaml": compose}, branch="live")
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/new")
            values = {"Address": shop.url, "Branch": "live", "Name": "shop", "Domain": "shop.test"}
            await fill(browser, "repository", {**values, ".env": f"DB_PASSWORD={PASSWORD}"})
            await press(browser, "Show the plan")
            await agree(browser, "Trust it?")
            host.allow("shop", await read_deploy_key(browser))
            await press(browser, "I have added the key")
            await agree(browser, "each push to live?")
            await agree(browser, "Make node-1 a builder?")
            await see(browser, "Open shop", within_s=RUN_S)
            log = "document.querySelector('.output')"
            assert await browser.run(f"{log}.scrollTop + {log}.clientHeight > {log}.scrollHeight - 8")
            await look(browser, "run-done")
            assert (fetch(node, "shop.test"), PASSWORD in await browser.text()) == ("one", False)
            await press(browser, "Open shop")
            node.zlayer("exec", "shop/web", "--", "/bin/busybox", "touch", "/uploads/file")

            shop.push({"compose.yaml": compose.replace("uploads:", "files:")}, branch="live")
            await browser.until(r"/State\s+waiting/.test(document.body.innerText)", RUN_S)
            await look(browser, "waiting")
            await press(browser, "Show the plan for live")
            await agree(browser, "Deploy shop?")
            await agree(browser, "anyway?")
            await press(browser, "Open shop", within_s=RUN_S)
            assert read_repo(node, "shop")["state"] == "up-to-date"
            assert list_faults(browser) == []


@pytest.mark.long
async def test_a_private_repository_is_read_with_a_token(instance: Instance, tmp_path: Path) -> None:
    instance.preparation = f"import os; os.environ['SSL_CERT_FILE'] = {TRUSTED!r}"
    instance.start()
    with usual_weight(instance.tag), gitea(instance.space) as host, linked(instance) as link:
        instance.inside("cp", str(host.certificate), TRUSTED)
        site, token = host.create("docs"), host.create_token("read")
        site.push({"index.html": "one"})
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/new")
            await fill(browser, "repository", {"Address": site.url, "Token": "wrong", "Name": "docs"})
            await press(browser, "Show the plan")
            await press(browser, "Back to the form", within_s=RUN_S)
            await fill(browser, "repository", {"Token": token})
            await press(browser, "Show the plan")
            await agree(browser, "each push to main?")
            await press(browser, "Open docs", within_s=RUN_S)
            assert instance.get("/") == (200, b"one")
            await press(browser, "New app", "nav")
            await browser.until("document.querySelector('#repository-url')?.value === ''")
            assert not [url for url in browser.asked if token in url]


@pytest.mark.long
async def test_an_update_goes_on_without_its_backup_only_after_a_question(node: Instance, tmp_path: Path) -> None:
    def file(tag: str) -> dict[str, str]:
        more = {"volumes": [{"name": "data", "target": "/data"}], "update": {"backup": True, "min_healthy_time": "0s"}}
        return {"zlayer.yaml": deployment("shop", web=service(f"web:{tag}", **more))}

    with ssh_host(tmp_path / "host", node.space) as host, linked(node) as link:
        shop = host.create("shop")
        shop.push(file("v1"))
        host.allow(find_deploy_key(node.zlayer("repo", "add", shop.url, "--yes", check=False).stderr))
        node.zlayer("repo", "add", shop.url)
        commit = shop.push(file("v2"))
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/deployment/shop")
            await browser.until(r"/State\s+waiting/.test(document.body.innerText)", RUN_S)
            await press(browser, "Show the plan for main")
            await agree(browser, "Deploy shop?")
            await press(browser, "Go on without a backup…", within_s=RUN_S)
            await press(browser, "Update without a backup", "dialog")
            await agree(browser, "Deploy shop?")
            await see(browser, "succeeded", within_s=RUN_S)
            assert read_repo(node, "shop")["running"] == commit


@pytest.mark.long
async def test_a_repository_whose_file_names_an_existing_app_replaces_nothing(node: Instance, tmp_path: Path) -> None:
    node.deploy(web())
    with ssh_host(tmp_path / "host", node.space) as host, linked(node) as link:
        other = host.create("other")
        other.push({"zlayer.yaml": web("v2")})
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/new")
            await fill(browser, "repository", {"Address": other.url, "Name": "other"})
            await press(browser, "Show the plan")
            await agree(browser, "Trust it?")
            host.allow(await read_deploy_key(browser))
            await press(browser, "I have added the key")
            await press(browser, "Discard", within_s=RUN_S)
            await browser.until("location.hash === '#/new/repository'")
    assert (node.json("repo", "ls"), len(node.json("rollout", "history", "shop"))) == ([], 1)


async def test_a_pasted_compose_file_and_an_image_become_apps(node: Instance, tmp_path: Path) -> None:
    node.zlayer("push", str(write_image(tmp_path / "image")), "zlayer.local/store:1")
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/new/compose")
            mounting = COMPOSE.replace("uploads:/uploads", "./nginx.conf:/etc/nginx.conf:ro")
            values = {".env": f"DB_PASSWORD={PASSWORD}", "Name": "blog", "Domain": "typo.test"}
            await fill(browser, "compose", {"compose.yaml": mounting, **values})
            await look(browser, "new-compose")
            await press(browser, "Show the plan")
            await see(browser, "Back to the form", "nginx.conf", within_s=RUN_S)
            await look(browser, "run-refused")
            await press(browser, "Back to the form")
            await fill(browser, "compose", {"compose.yaml": COMPOSE, "Domain": "blog.test"})
            await press(browser, "Show the plan")
            await see(browser, "+ blog/web/1", "Deploy blog?", within_s=RUN_S)
            await look(browser, "run-plan")
            await agree(browser, "Deploy blog?")
            await press(browser, "Open blog", within_s=RUN_S)
            assert fetch(node, "blog.test")
            assert b"typo.test" not in node.api("GET", "/api/v1/deployments/blog/spec").body
            assert node.zlayer("exec", "blog/web", "--", "sh", "-c", "echo $DB_PASSWORD").stdout.strip() == PASSWORD

            await browser.run("location.hash = '#/new/image'")
            await fill(browser, "image", {"Image": "zlayer.local/store:1", "Name": "blog", "Data folder": "/uploads/"})
            await press(browser, "Show the plan")
            await see(browser, "There is an app blog already")
            node.zlayer("down", "blog")
            await fill(browser, "image", {"Port": "8080"})
            await press(browser, "Show the plan")
            await see(browser, "has left blog/uploads")
            await press(browser, "Take the data", "dialog")
            await see(browser, "Changes of blog: new", "/var/lib/db", "/uploads")
            await look(browser, "new-image")
            await fill(browser, "image", {"Image": WEB, "Name": "wiki", "Domain": "wiki.test"})
            await press(browser, "Show the plan")
            await press(browser, "Deploy", "#image")
            await browser.until("document.title === 'wiki – zlayer'")
            node.zlayer("rollout", "status", "wiki")
            assert fetch(node, "wiki.test")
            assert list_faults(browser) == []
