"""Large uploads and downloads, and a page beside them. A request that fails counts as its time limit."""

import contextlib
import os
import time

from benchmarks.children import end
from benchmarks.plan import MeasureError, Sample
from benchmarks.visitors.links import Visitor, finish_curl, linked_visitor
from benchmarks.visitors.sites import SYNC_WORKERS, Site, wait_for_answer

PHOTO_BYTES = 4_000_000
LARGE = "/20000000"
HEAD_START_S = 3.0  # of the slow visitors
PAGE_S = 5.0
UPLOAD_S = 70.0
RESET_S = 0.5  # until the resets of ended transfers have crossed their link


def page_beside(transfer: str, site: Site, slow: Visitor) -> Sample:
    """Return the seconds for a small page on a second link, while two slow visitors upload or download."""
    path, options = ("/", _upload_options(site)) if transfer == "uploads" else (LARGE, ())
    wait_for_answer(site, SYNC_WORKERS)
    with linked_visitor(site, 8, number=1) as other, contextlib.ExitStack() as stack:
        transfers = [stack.enter_context(slow.start_curl(path, UPLOAD_S, *options)) for _ in range(2)]
        for process in transfers:
            stack.callback(end, process)
        time.sleep(HEAD_START_S)
        if any(process.poll() is not None for process in transfers):
            raise MeasureError(f"{site.name} ended the {transfer} before the page was requested")
        took_s = finish_curl(other.start_curl("/", PAGE_S))
    time.sleep(RESET_S)
    return _sample(took_s, PAGE_S)


def upload(site: Site, visitor: Visitor) -> Sample:
    """Return the seconds for one photo."""
    return _sample(finish_curl(visitor.start_curl("/", UPLOAD_S, *_upload_options(site))), UPLOAD_S)


def download(site: Site, visitor: Visitor) -> Sample:
    """Return the seconds for 20 MB. Raises MeasureError."""
    took_s = finish_curl(visitor.start_curl(LARGE, 30))
    if took_s is None:
        raise MeasureError(f"the download from {site.name} failed")
    return Sample(took_s)


def _upload_options(site: Site) -> tuple[str, ...]:
    photo = site.folder / "photo"
    photo.write_bytes(os.urandom(PHOTO_BYTES))
    return "--data-binary", f"@{photo}"


def _sample(took_s: float | None, limit_s: float) -> Sample:
    return Sample(limit_s if took_s is None else took_s, {"failed requests": float(took_s is None)})
