"""What visitors notice: slow links and slow apps, beside nginx, haproxy, Caddy and h2o."""

import contextlib
from collections.abc import Iterator
from functools import partial

from benchmarks.children import load_tools
from benchmarks.plan import Case, Notes, Plan
from benchmarks.proxy.peers import version_of, versions
from benchmarks.visitors.browser import click
from benchmarks.visitors.link_case import LinkCase
from benchmarks.visitors.sites import DEFAULTS, PACKAGES, SYNC_WORKERS, THREADS, TUNED
from benchmarks.visitors.transfers import download, page_beside, upload
from benchmarks.visitors.urgent import ask_beside_images

WITH_TUNED_NGINX = (*DEFAULTS, "nginx-tuned")
VERSION_OPTIONS = {"chromium": "--version", "caddy": "version"}


class VisitorsBench:
    """Each case starts its own node and peers."""

    cases: tuple[Case, ...] = (
        *(
            LinkCase(f"urgent-{name}", ask_beside_images, THREADS, DEFAULTS + TUNED, 8, name, is_together=False)
            for name in ("cubic", "bbr")
        ),
        *(
            LinkCase(f"chromium-{beside}", partial(click, beside), THREADS, WITH_TUNED_NGINX, 8)
            for beside in ("images", "download")
        ),
        *(
            LinkCase(
                f"page-beside-{transfer}", partial(page_beside, transfer), SYNC_WORKERS, DEFAULTS, 2, most_rounds=2
            )
            for transfer in ("uploads", "downloads")
        ),
        LinkCase("slow-upload", upload, SYNC_WORKERS, DEFAULTS, 0.8, most_rounds=1),
        LinkCase("fast-download", download, THREADS, ("nginx", "nginx-tuned"), 100, is_together=False),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Build the link, and find the programs. Raises MeasureError."""
        load_tools()
        programs = {"gunicorn": "gunicorn", "chromium": "chromium", **({} if plan.is_alone else PACKAGES)}
        for name, package in programs.items():
            notes.versions[name] = version_of(name, package, VERSION_OPTIONS.get(name, "-v"))
        notes.versions |= versions(())
        yield


BENCH = VisitorsBench()
