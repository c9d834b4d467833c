"""Requests through a platform's proxy. The app answers with its version and a number that identifies its process."""

import contextlib
import http.client
import threading
import time
from collections.abc import Iterator

from rig.namespaces import Namespaces

from benchmarks.lifecycle.docker.projects import PORT, REPLICAS, Project
from benchmarks.plan import MeasureError

ADDRESS = "192.0.2.2"  # the node's own address in every `Namespaces`
REQUEST_S = 5.0  # a slower request counts as failed
ANSWER_S = 300.0
POLL_S = 0.01
CLIENTS, PAUSE_S = 4, 0.02  # up to 200 requests per second


class Connection:
    """A persistent connection, which is opened again after an error."""

    def __init__(self, space: Namespaces) -> None:
        self._space = space
        self._http = http.client.HTTPConnection(ADDRESS, PORT)
        self._http.auto_open = 0  # it would connect outside the namespace

    def get(self, path: str) -> tuple[int | None, str]:
        """Return status and body; the status is None without a response."""
        try:
            self._http.sock = self._http.sock or self._space.connect(ADDRESS, PORT, timeout_s=REQUEST_S)
            self._http.request("GET", path)
            response = self._http.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as exc:
            self.close()
            return None, str(exc)

    def close(self) -> None:
        """Close the connection."""
        self._http.close()


def wait_for_replicas(space: Namespaces, project: Project) -> None:
    """Wait until each replica of each service has answered, and the database too. Raises MeasureError."""
    expected = {f"/{name}": REPLICAS for name in project.names}
    if project.has_database:
        expected[f"/{project.names[0]}/row"] = 1
    deadline = time.monotonic() + ANSWER_S
    with contextlib.closing(Connection(space)) as connection:
        for path, count in expected.items():
            bodies: set[str] = set()
            while len(bodies) < count:
                status, body = connection.get(path)
                if status == http.HTTPStatus.OK and body not in bodies:
                    bodies.add(body)
                elif time.monotonic() > deadline:
                    raise MeasureError(f"{path}: {len(bodies)} of {count} answer after {ANSWER_S:g} s: {status} {body}")
                else:
                    time.sleep(POLL_S)


class Load:
    """Clients that send requests one after another."""

    def __init__(self, space: Namespaces, path: str) -> None:
        self._space, self._path = space, path
        self._is_over = threading.Event()
        self.first_at: dict[str, float] = {}  # monotonic time of the first response of each process
        self.durations_s: list[float] = []
        self.failures: list[str] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Send requests until the end of the context."""
        threads = [threading.Thread(target=self._run) for _ in range(CLIENTS)]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            for thread in threads:
                thread.join()

    def _run(self) -> None:
        with contextlib.closing(Connection(self._space)) as connection:
            while not self._is_over.wait(PAUSE_S):
                begun = time.monotonic()
                status, body = connection.get(self._path)
                self.durations_s.append(time.monotonic() - begun)
                if status == http.HTTPStatus.OK:
                    self.first_at.setdefault(body, time.monotonic())
                else:
                    self.failures.append(f"{status} {body}")
