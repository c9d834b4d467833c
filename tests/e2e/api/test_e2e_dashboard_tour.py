"""The main pages of the dashboard in Chromium. The other tests of the dashboard are long."""

from pathlib import Path

import pytest
from e2e.api.test_e2e_dashboard import linked, open_page, row_state
from rig.api.browser import browsing
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

MAIN = "document.querySelector('main').innerText"
RUN_NOW = "[...document.querySelectorAll('main button')].find(one => one.textContent === 'Run now')"


async def test_an_operator_sees_services_runs_a_cron_and_reads_its_log(shared: Instance, tmp_path: Path) -> None:
    web = service("web:v1")
    report = {"rtype": "cron", "schedule": "30 2 1 1 *", "image": web["image"], "command": {"args": ["echo", "sent"]}}
    shared.deploy(deployment("shop", web=web, report=report))
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            await browser.until(f"{row_state('web')} === 'state good ready'")
            await browser.run("location.hash = '#/service/shop/report'")
            await browser.until(f"{MAIN}.includes('Configuration') && {RUN_NOW} !== undefined")
            assert "Desired replicas" not in await browser.text()
            await browser.until(rf"{MAIN}.includes('30 2 1 1 *') && /Next run\s+in .*Last run\s+never/s.test({MAIN})")
            await browser.run(f"{RUN_NOW}.click()")
            await browser.until(rf"/Last run\s+succeeded/.test({MAIN})")
            await browser.run("document.querySelector('.facts a').click()")
            await browser.until("document.querySelector('[role=log]')?.innerText.includes('sent')")
            assert browser.complaints == []
