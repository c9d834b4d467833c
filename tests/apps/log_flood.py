"""A container floods its log while the collector is down, and while the node is killed and restarted."""

import json
import os
import time
from pathlib import Path

from rig.observability.collector import collecting

from apps.app import App

OUTAGE_S, MEASURED_S = 30, 20
MAX_CPU_SHARE = 0.05  # of a core, for the whole control process
RATE = 5000
# Writes numbered lines like those of an access log, each with its own system call, until SIGTERM.
WRITER = f"""
import os, signal, time
is_over = []
signal.signal(signal.SIGTERM, lambda *_: is_over.append(1))
start, count = time.monotonic(), 0
while not is_over and count < 300 * {RATE}:
    while count < (time.monotonic() - start) * {RATE}:
        count += 1
        os.write(1, b'%d 198.51.100.%d "GET /products/%s HTTP/1.1" 200 %d "Mozilla/5.0 (X11; Linux)"\\n'
                 % (count, count % 250, os.urandom(8).hex().encode(), count % 9000))
    time.sleep(0.02)  # paces the writer
os.write(2, b"wrote %d" % count)
"""


def check_log_flood(app: App, image: str) -> None:
    """Check that no line is lost, also not by the replica's removal. `image` must have Python."""
    server, file = app.server, app.server.project / "flood.yaml"
    writer = {"image": {"name": image}, "command": {"entrypoint": ["python3", "-c", WRITER], "args": []}}
    # With the default `logs`, a file lasts 15 s. A file that is rotated away while the node is stopped is lost.
    services = {"web": writer}
    file.write_text(json.dumps({"version": "v1", "deployment": "flood", "services": services}))
    with collecting(server) as collector:
        server.stop_server()
        server.start(warm=False)
        server.type("deploy", str(file), "--detach")
        server.wait(lambda: any(one["is_ready"] for one in server.replicas("flood/web")), "the writer", 120)
        started_at = time.monotonic()
        server.wait(lambda: "lines wait for http:" in server.api_checks().get("log export", ""), "the problem")
        assert "log export" in server.zlayer("status", check=False).stdout
        server.kill_server()
        server.start(warm=False)
        time.sleep(max(0.0, started_at + OUTAGE_S - time.monotonic()))  # the outage
        collector.start()

        def is_current() -> bool:
            return server.metric("zlayer_log_lines_exported_total") > (time.monotonic() - started_at - 3) * RATE

        server.wait(is_current, "the backlog to be sent")
        assert "log export" not in server.api_checks()
        before = (_cpu_s(server.server_pid()), time.monotonic())
        time.sleep(MEASURED_S)  # polling the node would add to its CPU time
        share = (_cpu_s(server.server_pid()) - before[0]) / (time.monotonic() - before[1])
        server.stop_server()
        server.start(warm=False)
        server.type("down", "flood", "--yes")
        positions = server.data / "logs" / "unsent" / "positions.json"
        server.wait(lambda: "flood" not in positions.read_text(), "the rest of the lines")
        collector.stop()  # the collector sends its buffered lines before it exits
        records = (one for resource, one in collector.records() if resource.get("service.namespace") == "flood")
        texts = [one.body.string_value for one in records if one.attributes[0].key == "log.iostream"]
    (written,) = {int(text.split()[1]) for text in texts if text.startswith("wrote")}
    numbers = [int(text.split()[0]) for text in texts if not text.startswith("wrote")]
    lost = set(range(1, written + 1)) - set(numbers)
    app.report(f"{written} lines, {len(lost)} lost, {len(numbers) - len(set(numbers))} repeated")
    app.report(f"at {RATE} lines per second, the whole control process took {share:.1%} of a core")
    assert not lost, f"the gaps start at the lines {sorted(number for number in lost if number - 1 not in lost)[:20]}"
    assert max(numbers) == written
    assert written > (OUTAGE_S + MEASURED_S) * RATE
    assert server.metric("zlayer_log_lines_lost_total") == 0
    assert len(list(positions.parent.iterdir())) == 1 + sum(
        len(log["inodes"]) for log in json.loads(positions.read_text())["logs"].values()
    )
    assert share <= MAX_CPU_SHARE


def _cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
