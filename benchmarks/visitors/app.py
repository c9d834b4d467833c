"""The WSGI app behind every proxy. It reads the request's body, and answers /N with N bytes."""

import os
import struct
import time
from collections.abc import Callable, Iterable
from typing import Any

WORK_S = 0.1  # of /work
NOISE = os.urandom(1 << 20)
PICTURE = struct.pack("<2sI4xIIiiHH24x", b"BM", 600_054, 54, 40, 500, 400, 1, 24) + NOISE[:600_000]
PAGE = b"""<!doctype html><link rel=icon href=data:,><body><script>
if (location.search == "?images")
  for (let n = 0; n < 12; n++) document.body.append(Object.assign(new Image(), {src: `/picture?${n}`}));
else fetch("/20000000").then((response) => response.blob());
setTimeout(async () => {
  console.log("clicked");
  const begun = performance.now();
  const body = await (await fetch("/20000")).blob();
  console.log("answered", body.size, performance.now() - begun);
}, 2000);
</script>"""
# A page of 820 KB: 20 KB of HTML, five scripts of 40 KB, twelve images of 50 KB. It logs when each of the three ended.
SHOP = b"".join(
    (
        b"<!doctype html><link rel=icon href=data:,>",
        *(b"<script defer src=/script?%d></script>" % number for number in range(5)),
        *(b"<img src=/thumbnail?%d>" % number for number in range(12)),
        b"""<script>onload = () => {
const [page] = performance.getEntriesByType("navigation"), parts = performance.getEntriesByType("resource");
const whole = parts.filter((part) => part.decodedBodySize >= 40000);
const end = (some) => Math.max(...some.map((part) => part.responseEnd));
const scripts = whole.filter((part) => part.initiatorType == "script");
console.log("loaded", page.nextHopProtocol, whole.length, page.responseEnd, end(scripts), end(whole));
}</script>""",
    )
).ljust(20_000)
FILES = {
    "page": ("text/html", PAGE),
    "picture": ("image/bmp", PICTURE),
    "shop": ("text/html", SHOP),
    "script": ("text/javascript", b"//".ljust(40_000)),
    "thumbnail": ("image/bmp", struct.pack("<2sI4xIIiiHH24x", b"BM", 50_054, 54, 40, 100, 166, 1, 24) + NOISE[:50_000]),
}


def application(environ: dict[str, Any], respond: Callable[[str, list[tuple[str, str]]], object]) -> Iterable[bytes]:
    """Answer one request."""
    while environ["wsgi.input"].read(1 << 16):
        pass
    name = environ["PATH_INFO"][1:]
    if name in FILES:
        media_type, body = FILES[name]
        respond("200 OK", [("Content-Type", media_type), ("Content-Length", str(len(body)))])
        return [body]
    if name == "work":
        time.sleep(WORK_S)
    size = int(name) if name.isdigit() else 2
    respond("200 OK", [("Content-Type", "application/octet-stream"), ("Content-Length", str(size))])
    return (NOISE[: size - done] for done in range(0, size, len(NOISE)))
