"""No line of a container is lost on its way to the receiver, or it is counted."""

import gzip
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest

from zlayer.errors import ConfigError
from zlayer.node.runtime.logs.log_files import link_current_log
from zlayer.observability.exporter import logs_url
from zlayer.observability.log_export.backlog import BATCH_LINES, POSITIONS, Backlog
from zlayer.observability.log_export.encoding import encode_lines
from zlayer.observability.log_export.lines_core import LINE_BYTES, LineState, parse_lines

AT_NS = 1_795_473_600_123_456_789
STAMP = b"2026-11-23T22:40:00.123456789+00:00"


def record(text: str | bytes, tag: bytes = b"F", stream: bytes = b"stdout") -> bytes:
    return b" ".join((STAMP, stream, tag, text.encode() if isinstance(text, str) else text))


class Log:
    """Writes and rotates as conmon and the runtime do."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.path = folder / "1.log"
        self.rotate()

    def write(self, *records: bytes) -> None:
        with self.path.open("ab") as file:
            file.write(b"".join(one + b"\n" for one in records))

    def rotate(self) -> None:
        (new := self.path.with_name("1.log.tmp")).touch()
        new.rename(self.path)
        link_current_log(self.path, 3)

    @property
    def source(self):
        return self.path, lambda: {"service.name": self.path.parent.name}


def send(backlog: Backlog, now_ns: int = AT_NS) -> list[str]:
    texts = []
    while parts := backlog.read(now_ns):
        texts += [text.decode() for part in parts for _, _, text in part.lines]
        backlog.advance(parts)
    return texts


@pytest.mark.parametrize("seed", range(5))
def test_every_line_arrives_in_order_through_rotations_outages_and_crashes(tmp_path: Path, seed: int) -> None:
    chance, log, written, received = random.Random(seed), Log(tmp_path / "web"), 0, []
    backlog = Backlog(tmp_path / "unsent", 1 << 30, 0)
    for _ in range(40):
        count = chance.choice((0, 1, 7, 1100))
        log.write(*(record(str(written + number + 1)) for number in range(count)))
        written += count
        if chance.random() < 0.4:  # within a line
            written += 1
            log.write(record(str(written)[:1], b"P"))
            log.rotate()
            log.write(record(str(written)[1:]))
        backlog.collect([log.source])
        if chance.random() < 0.3:
            parts = backlog.read(AT_NS)
            received += [text.decode() for part in parts for _, _, text in part.lines]
            backlog.advance(parts)
        if chance.random() < 0.2:
            backlog = Backlog(tmp_path / "unsent", 1 << 30, 0)
    shutil.rmtree(log.path.parent)
    backlog.collect([])
    received += send(backlog)
    assert list(dict.fromkeys(received)) == [str(number + 1) for number in range(written)]
    assert [file.name for file in (tmp_path / "unsent").iterdir()] == [POSITIONS]


def test_a_full_backlog_drops_the_largest_log_and_counts_its_lines(tmp_path: Path) -> None:
    flood, quiet, backlog = Log(tmp_path / "flood"), Log(tmp_path / "quiet"), Backlog(tmp_path / "unsent", 20_000, 0)
    quiet.write(record("rare"))
    backlog.collect([quiet.source])
    shutil.rmtree(quiet.path.parent)
    dropped = 0
    for _ in range(20):
        flood.write(*[record("x" * 50)] * 100)
        flood.rotate()
        dropped += backlog.collect([flood.source])
    texts = send(backlog)
    assert (dropped, len(texts), "rare" in texts) == (1600, 401, True)


def test_a_flood_does_not_delay_other_logs(tmp_path: Path) -> None:
    flood, quiet, backlog = Log(tmp_path / "flood"), Log(tmp_path / "quiet"), Backlog(tmp_path / "unsent", 1 << 30, 0)
    flood.write(*[record("x")] * 3 * BATCH_LINES)
    quiet.write(record("rare"))
    backlog.collect([flood.source, quiet.source])
    assert send(backlog).index("rare") == BATCH_LINES


def test_text_without_a_newline_is_sent_after_a_while(tmp_path: Path) -> None:
    log, backlog = Log(tmp_path / "web"), Backlog(tmp_path / "unsent", 1 << 30, 0)
    log.write(record("Password: ", b"P"))
    for now_ns, expected in ((AT_NS, []), (AT_NS + 6 * 10**9, ["Password: "]), (AT_NS + 9 * 10**9, [])):
        backlog.collect([log.source])
        assert send(backlog, now_ns) == expected


def test_earlier_lines_are_skipped_at_first_but_not_after_damage(tmp_path: Path) -> None:
    log, backlog = Log(tmp_path / "web"), Backlog(tmp_path / "unsent", 1 << 30, AT_NS + 1)
    log.write(b"\0" * 1_100_000, record("old"))
    backlog.collect([log.source])
    assert send(backlog) == []
    (tmp_path / "unsent" / POSITIONS).write_bytes(b"")
    backlog = Backlog(tmp_path / "unsent", 1 << 30, AT_NS + 1)
    backlog.collect([log.source])
    assert send(backlog) == ["old"]


def test_parts_are_joined_by_stream_and_equal_lines_get_distinct_times() -> None:
    records = [record(b"\xc3", b"P"), record("a", stream=b"stderr"), b"damaged", record(b"\xa9\xff"), record("")]
    lines, _ = parse_lines(records, LineState(), 0)
    assert lines == [(AT_NS + 1, "stderr", b"a"), (AT_NS + 2, "stdout", b"\xc3\xa9\xff"), (AT_NS + 3, "stdout", b"")]
    lines, state = parse_lines([record("x" * 8192, b"P")] * 9, LineState(), 0)
    assert ([len(text) for _, _, text in lines], len(state.begun["stdout"])) == ([LINE_BYTES], 8192)


def test_records_give_the_same_lines_together_as_one_by_one() -> None:
    draw = random.Random(1).choice
    heads = (
        (b"2026-11-23T22:40:00.", b"2026-11-23T22:40:00.", b"2026-11-23T22:40:01.", b"damaged"),
        (b"123456789", b"123456789", b"123457000", b"999999999", b"000000001", b"123", b"12345678x"),
        (b"+00:00", b"+00:00", b"+01:00", b""),
        (b" stdout", b" stdout", b" stderr"),
        (b" F ", b" F ", b" P "),
    )
    records = [b"".join(map(draw, heads)) + b"%d" % number for number in range(20_000)]
    expected, state = [], LineState()
    for one in records:
        lines, state = parse_lines([one], state, AT_NS)
        expected += lines
    assert len(expected) > 1000
    assert parse_lines(records, LineState(), AT_NS) == (expected, state)


@pytest.mark.parametrize("is_local", [False, True])
def test_lines_of_any_length_and_encoding_are_valid_otlp(is_local: bool) -> None:
    texts = [*(b"x" * length for length in (*range(300), 16_350, 16_384, LINE_BYTES)), b"\xc3\xa9\xff\0"]
    body = encode_lines([({"service.name": "web"}, [(AT_NS, "stderr", text) for text in texts])], is_local=is_local)
    assert (len(body) > LINE_BYTES) == is_local
    records = ExportLogsServiceRequest.FromString(gzip.decompress(body)).resource_logs[0].scope_logs[0].log_records
    assert [one.body.string_value for one in records] == [text.decode(errors="replace") for text in texts]
    assert {(one.time_unix_nano, one.attributes[0].value.string_value) for one in records} == {(AT_NS, "stderr")}


@pytest.mark.parametrize("path", ["/otlp", "/otlp/", "/otlp/v1/traces", "/otlp/v1/logs"])
def test_logs_go_to_their_path_at_the_receiver(path: str) -> None:
    assert logs_url(f"http://loki:3100{path}") == "http://loki:3100/otlp/v1/logs"
    assert logs_url("http://otel:4318") == "http://otel:4318/v1/logs"
    with pytest.raises(ConfigError, match="logs have no receiver"):
        logs_url("")


@pytest.mark.long
def test_a_node_imports_the_export_only_for_the_setting() -> None:
    check = "import sys, zlayer.daemon.lifecycle; print([name for name in sys.modules if '.log_export.' in name])"
    assert subprocess.run([sys.executable, "-c", check], capture_output=True, text=True, check=True).stdout == "[]\n"
