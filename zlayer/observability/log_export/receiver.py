"""Posts batches of log lines to the receiver, until it has taken or refused each."""

import logging
import random
import time

import aiohttp
from yarl import URL

from zlayer.base.clock import Clock
from zlayer.base.retry_after import retry_after_s
from zlayer.config import TraceConfig
from zlayer.node.images import is_loopback
from zlayer.observability.exporter import LOG_LINES_EXPORTED, LOG_LINES_LOST, logs_url, open_session, read_answer
from zlayer.observability.log_export.encoding import rejected_lines

log = logging.getLogger(__name__)

# The batch itself is at fault. OTLP also gives up after 401, 404 and others, but an operator can fix their cause while
# the lines wait on disk.
_REFUSED = (400, 413, 422)
RETRY_CAP_S = 10.0
RETRY_AFTER_CAP_S = 300.0
WARN_EVERY_S = 60.0


class LogReceiver:
    """The connection to the receiver. Create it in the event loop. Raises ConfigError."""

    def __init__(self, config: TraceConfig, clock: Clock) -> None:
        self._url = logs_url(config.url)
        self.is_local = is_loopback(URL(self._url))
        self._session = open_session(config)
        self._first_pause_s = config.retry_first_s
        self._clock = clock
        self._next_warning_at = 0.0
        self.problem = ""  # why the last request failed; empty after a success

    async def deliver(self, body: bytes, lines: int) -> None:
        """Send a compressed request. Retries until the receiver has accepted or refused it."""
        pause_s = self._first_pause_s
        while (asked_s := await self._post(body, lines)) is not None:
            jitter = random.uniform(0.5, 1.0)  # noqa: S311  # spreads the nodes' retries
            await self._clock.sleep(max(min(asked_s, RETRY_AFTER_CAP_S), pause_s * jitter))
            pause_s = min(2 * pause_s, RETRY_CAP_S)

    async def close(self) -> None:
        await self._session.close()

    async def _post(self, body: bytes, lines: int) -> float | None:
        """Return None when the batch is done, else the seconds that the receiver asks to wait."""
        headers = {"Content-Encoding": "gzip"}
        try:
            async with self._session.post(self._url, data=body, headers=headers, allow_redirects=False) as response:
                status, answer = response.status, await read_answer(response.content)
                asked_s = retry_after_s(response.headers.get("Retry-After", ""), time.time()) or 0.0
        except (aiohttp.ClientError, TimeoutError, OSError) as exc:
            self._report(f"lines wait for {self._url}: {str(exc) or 'it did not answer in time'}")
            return 0.0
        if 200 <= status < 300:
            lost, why = rejected_lines(answer)
        elif status in _REFUSED:
            lost, why = lines, f"{status} {_readable(answer)}"
        else:
            self._report(f"lines wait for {self._url}: it answered {status} {_readable(answer)}".rstrip())
            return asked_s
        lost = min(max(lost, 0), lines)
        self._report(f"{self._url} refused lines: {_readable(why.encode())}" if lost else "")
        LOG_LINES_LOST.labels("refused").inc(lost)
        LOG_LINES_EXPORTED.inc(lines - lost)
        return None

    def _report(self, problem: str) -> None:
        self.problem, now = problem, self._clock.now()
        if problem and now >= self._next_warning_at:
            self._next_warning_at = now + WARN_EVERY_S
            log.warning("logs not sent", extra={"why": problem})


def _readable(answer: bytes) -> str:
    """Return the start of a response as one line. The text of a `google.rpc.Status` is between a few binary bytes."""
    return " ".join("".join(chr(byte) if 32 <= byte < 127 else " " for byte in answer[:200]).split())
