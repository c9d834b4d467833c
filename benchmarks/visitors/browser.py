"""chromium-images and chromium-download: a `fetch` of 20 KB, two seconds after a page has started large transfers."""

import contextlib
import os
import re
import signal
import tempfile
import threading
from pathlib import Path

from benchmarks.children import child, tool, wait_until
from benchmarks.plan import MeasureError, Sample
from benchmarks.visitors.links import Visitor
from benchmarks.visitors.sites import HOST, Site

ANSWER_S = 60.0
UNDISTURBED_S = 1.0
OPTIONS = (
    "--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --no-proxy-server --remote-debugging-port=0 "
    "--disable-background-networking --disable-component-update --enable-logging=stderr --ignore-certificate-errors"
)
ANSWERED = re.compile(r'"answered (\d+) ([\d.]+)"')
# A browser's start needs all CPUs, so the next one starts only when a click is answered, or is slow anyway.
_STARTING = threading.Lock()


def click(beside: str, site: Site, visitor: Visitor) -> Sample:
    """Return the seconds that the page's script has measured. `beside`: images or download. Raises MeasureError."""
    with contextlib.ExitStack() as stack:
        profile = stack.enter_context(tempfile.TemporaryDirectory(dir=site.folder, ignore_cleanup_errors=True))
        log = Path(profile, "console")
        argv = [tool("chromium", "chromium"), *OPTIONS.split(), f"--user-data-dir={profile}"]
        argv += [
            f"--host-resolver-rules=MAP {HOST} {visitor.address}, MAP * ~NOTFOUND",
            f"https://{HOST}/page?{beside}",
        ]
        with _STARTING:
            env = {"PATH": "/usr/bin:/bin", "HOME": profile, "TMPDIR": profile}
            browser = stack.enter_context(child(visitor.space.enter(argv), log, env=env))
            stack.callback(os.killpg, browser.pid, signal.SIGKILL)  # a regular exit costs as much as the start
            wait_until(lambda: '"clicked"' in log.read_text(), f"the page of {site.name}", log, ANSWER_S)
            with contextlib.suppress(MeasureError):
                wait_until(lambda: bool(ANSWERED.search(log.read_text())), "the click", timeout_s=UNDISTURBED_S)
        wait_until(lambda: bool(ANSWERED.search(log.read_text())), f"the click at {site.name}", log, ANSWER_S)
        size, took_ms = ANSWERED.findall(log.read_text())[0]
    if size != "20000":
        raise MeasureError(f"{site.name} answered the click with {size} bytes")
    return Sample(float(took_ms) / 1000)
