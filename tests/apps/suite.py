"""Each step of each app as a test. The file's name keeps other runs of pytest from collecting it.

The steps of an app run in order, in one process of xdist, on a server of their own.
"""

import contextlib
import fcntl
import functools
import re
import time

import pytest

from apps.app import DEPLOY_LIMIT, App
from apps.clients import APPS
from apps.known_faults import KNOWN_FAULTS
from apps.plugin import SERVERS_LOCK
from apps.server import Server
from apps.turns import Turns

pytestmark = [pytest.mark.root, pytest.mark.timeout(3600)]  # includes the wait for a turn
RANKS = {name: rank for rank, name in enumerate(APPS)}


@pytest.fixture(scope="session")
def turns(tmp_path_factory):
    return Turns(tmp_path_factory.getbasetemp().parent)  # the folder of the whole run


@pytest.fixture(scope="session")
def start_app(turns, tmp_path_factory):
    """Yield a function that returns the same App for all steps. A fixture with parameters would reorder the steps."""
    with (tmp_path_factory.getbasetemp().parent / SERVERS_LOCK).open("w") as lock, contextlib.ExitStack() as stack:
        fcntl.flock(lock, fcntl.LOCK_SH)

        @functools.lru_cache(maxsize=1)
        def start(name: str) -> App:
            stack.close()
            turns.take(RANKS[name])
            stack.callback(turns.release)
            server = stack.enter_context(Server(APPS[name].restic))
            stack.enter_context(server.as_client())
            return APPS[name](server, turns.release)

        yield start


@pytest.fixture
def app(name, start_app):
    return start_app(name)


def pytest_generate_tests(metafunc):
    names = metafunc.config.getoption("--apps").split()
    metafunc.parametrize(("name", "step"), [(name, step) for name in names for step in APPS[name].list_steps()])


def test_step(app, step, turns, request):
    fault = KNOWN_FAULTS.get((app.name, step))
    turns.take(RANKS[app.name])
    turns.begin_step(is_alone=step in app.timed_steps)
    app.figures.clear()
    started = time.monotonic()
    if fault is not None and fault.is_slow:
        turns.release()
        app.deploy_limit = "2m"
    try:
        getattr(app, step)()
    except Exception as error:
        if fault is None or not re.search(fault.pattern, f"{type(error).__name__}: {error}", re.DOTALL):
            print_state(app)
            raise
        print(error)
        app.deploy_limit = DEPLOY_LIMIT
        if fault.way_around is not None:
            fault.way_around(app)
        pytest.xfail(fault.reason)  # the error matches this step's row in known_faults.py
    finally:
        app.deploy_limit = DEPLOY_LIMIT
        request.node.user_properties.append(("step", (app.name, step, time.monotonic() - started)))
        request.node.user_properties.append(("figures", list(app.figures)))
        turns.end_step()
    assert fault is None, "this step works now: remove its row from tests/apps/known_faults.py"


def print_state(app: App) -> None:
    name = app.file.parent.name
    for command in (("status",), ("why", name), ("logs", name, "--tail", "40")):
        done = app.server.zlayer(*command, check=False)
        print(f"--- zlayer {' '.join(command)}\n{done.stdout}{done.stderr}")
    print(f"--- the node's log\n{app.server.log_end(8000)}")
