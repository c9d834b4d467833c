"""continuous-*: what the uploads of PostgreSQL's changes cost, and how long it takes to read them."""

import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from rig.data.continuous import PIECES, Shop, use_newest_restic
from rig.data.s3_target import S3Server
from rig.instance import Instance

from benchmarks.children import end, own_cpu_s, rss_bytes, tree_of
from benchmarks.plan import MeasureError, Plan, Sample
from zlayer.node.agent.continuous.uploads_core import COMPACT_PIECES

EVERY_S = 60
SAMPLE_S = 0.1
WEEK_PIECES = 3400  # of 32 MiB each, after compaction
# Half a piece: each upload reads its piece from the start
HALF_A_PIECE = (
    "select pg_logical_emit_message(true, 'a', string_agg(md5(n::text), '')) from generate_series(1, 500000) n"
)


@contextlib.contextmanager
def open_uploads(rate: int, plan: Plan) -> Iterator[Callable[[], Sample]]:
    """Percent of one CPU that the function adds at so many transactions per second."""
    with (
        tempfile.TemporaryDirectory(dir=plan.folder) as images,
        Instance() as node,
        S3Server(node.base / "s3", node.space) as s3,
        contextlib.ExitStack() as stack,
    ):
        node.start(warm=False)
        shop = Shop(node, Path(images))
        shop.add_target(address=s3.address)
        node.deploy(shop.file(backup={}))
        pgbench = ("exec", "shop/db", "--", "pgbench", "-U", "shop")
        node.zlayer(*pgbench, "-i", "-s", "5", "shop", timeout_s=600)
        load = node.spawn(*pgbench, "-n", "-R", str(rate), "-T", "86400", "shop") if rate else None
        if load is not None:
            stack.callback(end, load)
            node.wait(lambda: shop.sql("select count(*) > 0 from pgbench_history") == "t", "the load")
        pids = node.server_pid(), node.replicas("shop/db")[0]["pid"]
        objects = node.base / "s3/acme-backups" / PIECES
        without = _watch(pids, objects, EVERY_S).figure
        node.deploy(shop.file(backup={"continuous": {"every": f"{EVERY_S}s"}}))
        node.wait(lambda: shop.state().get("spans"), "the base", 120)
        shop.sql(HALF_A_PIECE)
        if rate:
            shop.wait_until_uploaded(timeout_s=2 * EVERY_S)
        else:
            shop.wait_until_idle()

        def perform() -> Sample:
            sample = _watch(pids, objects, EVERY_S if plan.is_quick else 2 * EVERY_S)
            if shop.state()["waiting_since"] or (load is not None and (load.poll() or not sample.beside["KB/min"])):
                raise MeasureError(f"the load or the uploads have stopped: {shop.state()}")
            return Sample(max(sample.figure - without, 0.01), {**sample.beside, "% without it": without})

        yield perform


@contextlib.contextmanager
def open_week(plan: Plan) -> Iterator[Callable[[], float]]:
    """Milliseconds of CPU that an upload needs more when the target has the pieces of a busy week."""
    with tempfile.TemporaryDirectory(dir=plan.folder) as images, Instance() as node:
        node.start(warm=False)
        shop = Shop(node, Path(images))
        shop.add_target()
        node.deploy(shop.file())
        shop.sql("create table orders (n int)")
        shop.wait_until_uploaded()

        def upload() -> float:
            shop.sql("insert into orders values (1)")
            pid = node.server_pid()
            before_s = own_cpu_s(pid) + _ended_children_s(pid)
            shop.wait_until_uploaded()
            return 1e3 * (own_cpu_s(pid) + _ended_children_s(pid) - before_s)

        fresh_ms = statistics.median(upload() for _ in range(5))
        shop.add_pieces(WEEK_PIECES)
        node.stop_server()  # the next process reads the list of pieces
        node.start(warm=False)
        upload()
        yield lambda: max(upload() - fresh_ms, 1.0)


@contextlib.contextmanager
def open_requests(plan: Plan) -> Iterator[Callable[[], Sample]]:
    """Lists of the bucket in a day with an upload each minute. A round ends after one removal of replaced pieces."""
    with (
        tempfile.TemporaryDirectory(dir=plan.folder) as images,
        Instance() as node,
        S3Server(node.base / "s3", node.space) as s3,
    ):
        node.start(warm=False)
        use_newest_restic(node)
        shop = Shop(node, Path(images))
        shop.add_target(address=s3.address)
        node.deploy(shop.file())
        shop.sql("create table orders (n int)")
        shop.wait_until_uploaded()
        snapshots = node.base / "s3/acme-backups" / PIECES / "snapshots"

        def perform() -> Sample:
            before, uploaded = s3.count_requests(), set(snapshots.iterdir())
            earlier = len(uploaded)
            while len(uploaded) - earlier < (3 if plan.is_quick else COMPACT_PIECES + 1):
                shop.sql("insert into orders values (1)")
                shop.wait_until_uploaded()
                uploaded.update(snapshots.iterdir())
            scale, counts = 86400 / EVERY_S / (len(uploaded) - earlier), s3.count_requests() - before
            reads = counts.pop("GetObject", 0) + counts.pop("HeadObject", 0)
            writes, deletions = counts.pop("PutObject", 0), counts.pop("DeleteObject", 0)
            beside = {"reads": reads * scale, "writes": writes * scale, "deletions": deletions * scale}
            return Sample(counts.total() * scale, beside)  # providers bill the other operations like lists

        yield perform


@contextlib.contextmanager
def open_reading(words: tuple[str, ...], plan: Plan) -> Iterator[Callable[[], float]]:
    """Seconds for a command that reads a base of 100 MB, and the changes of 200,000 transactions after it."""
    with (
        tempfile.TemporaryDirectory(dir=plan.folder) as images,
        Instance() as node,
        S3Server(node.base / "s3", node.space) as s3,
    ):
        node.start(warm=False)
        shop = Shop(node, Path(images))
        shop.add_target(address=s3.address)
        node.deploy(shop.file(backup={}, command={"args": ["-c", "synchronous_commit=off"]}))
        pgbench = ("exec", "shop/db", "--", "pgbench", "-U", "shop")
        node.zlayer(*pgbench, "-i", "-s", "5", "shop", timeout_s=600)
        node.deploy(shop.file(command={"args": ["-c", "synchronous_commit=off"]}))
        shop.wait_until_uploaded(timeout_s=120)
        node.zlayer(*pgbench, "-n", "-t", "20000" if plan.is_quick else "200000", "shop", timeout_s=1800)
        at = shop.now
        shop.wait_until_uploaded(timeout_s=120)

        def perform() -> float:
            begun = time.monotonic()
            node.zlayer(*(word.format(at=at) for word in words), timeout_s=600)
            return time.monotonic() - begun

        yield perform


def _watch(pids: tuple[int, int], objects: Path, for_s: float) -> Sample:
    """Measure the control process with its restic and its commands in the container, and PostgreSQL's short sessions.
    The load's own session does not end, so it is not counted."""

    def cpu_s() -> float:
        return own_cpu_s(pids[0]) + sum(map(_ended_children_s, pids))

    def list_sizes() -> dict[Path, int]:  # MinIO has a folder for each object
        files = [file for kind in ("data", "index", "snapshots") for file in objects.glob(f"{kind}/**/*")]
        return {file: file.stat().st_size for file in files if file.is_file()}

    begun, before_s, before, most_bytes = time.monotonic(), cpu_s(), list_sizes(), 0
    while time.monotonic() < begun + for_s:
        time.sleep(SAMPLE_S)
        for pid in tree_of(pids[:1]):
            with contextlib.suppress(OSError):  # it has exited
                if Path(f"/proc/{pid}/comm").read_text() == "restic\n":
                    most_bytes = max(most_bytes, rss_bytes(pid, "VmHWM"))
    percent, minutes = 100 * (cpu_s() - before_s) / (time.monotonic() - begun), for_s / 60
    new = {file: size for file, size in list_sizes().items() if file not in before}
    beside = {
        "restic's peak MB": most_bytes / 1e6,
        "objects/min": sum(file.name == "xl.meta" for file in new) / minutes,
        "KB/min": sum(new.values()) / 1e3 / minutes,
    }
    return Sample(percent, beside)


def _ended_children_s(pid: int) -> float:
    """Return cutime and cstime (proc(5))."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
