"""Real app servers on loopback, and nginx with its defaults in front of them.

Each app in served_apps appends the request's query to requests.log, and answers with the size of the body that it has
read. The query `slow` takes a second.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from rig.node.dataplane.proxy import CALL_S, free_port
from rig.waiting import wait_until

APPS = Path(__file__).with_name("served_apps")
_BUILD = Path(__file__).parents[4] / "build"
ENV = {
    "PATH": f"/usr/sbin:/usr/bin:{_BUILD}/oidc-provider/bin:{os.environ['PATH']}",
    "NODE_PATH": str(_BUILD / "socket.io/node_modules"),
}
_UWSGI = "uwsgi_python3 --master --wsgi-file app.py"
_UWSGI_RECYCLED = "--processes 2 --max-requests 200 --min-worker-lifetime 0"
_GUNICORN, _GUNICORN_RECYCLED = "gunicorn --bind 127.0.0.1:$PORT", "--workers 2 --max-requests 50"
_APACHE = "apache2 -d $PWD -f apache.conf -D FOREGROUND"
_TOMCAT = (
    "java -XX:TieredStopAtLevel=1 -cp '/usr/share/tomcat10/bin/*:/usr/share/tomcat10/lib/*' -Dcatalina.base=$PWD "
    "-Dport=$PORT -Drequests={} org.apache.catalina.startup.Bootstrap"
)
SERVERS = {
    "uwsgi": f"{_UWSGI} --http-socket 127.0.0.1:$PORT",
    "uwsgi-recycled": f"{_UWSGI} --http-socket 127.0.0.1:$PORT {_UWSGI_RECYCLED}",
    "uwsgi-router": f"{_UWSGI} --plugins corerouter,http --http 127.0.0.1:$PORT",
    "uwsgi-router-recycled": f"{_UWSGI} --plugins corerouter,http --http 127.0.0.1:$PORT {_UWSGI_RECYCLED}",
    "gunicorn": f"{_GUNICORN} app",
    "gunicorn-recycled": f"{_GUNICORN} {_GUNICORN_RECYCLED} app",
    "gunicorn-threads": f"{_GUNICORN} --threads 4 app",
    "gunicorn-threads-recycled": f"{_GUNICORN} --threads 4 {_GUNICORN_RECYCLED} app",
    "uvicorn": "uvicorn --port $PORT app:asgi",
    "uvicorn-recycled": f"{_GUNICORN} --worker-class uvicorn.workers.UvicornWorker {_GUNICORN_RECYCLED} app:asgi",
    "puma": "puma --bind tcp://127.0.0.1:$PORT",
    "puma-recycled": "env RECYCLE_AFTER=200 puma --bind tcp://127.0.0.1:$PORT --workers 2",
    "apache-php": _APACHE,
    "apache-php-recycled": f"{_APACHE} -c 'MaxConnectionsPerChild 100' -c 'MaxKeepAliveRequests 3'",
    "tomcat": _TOMCAT.format(100),
    "tomcat-recycled": _TOMCAT.format(5),  # Tomcat has one process, and recycles only its connections
    "node": "node server.cjs",
    "node-recycled": "env RECYCLE_AFTER=200 node server.cjs",
}


@contextlib.contextmanager
def running_server(command: str) -> Iterator[tuple[int, Path]]:
    """Run a shell command in a copy of served_apps until the block ends. Yields its $PORT and that folder."""
    with tempfile.TemporaryDirectory(prefix="zlayer-app-") as name:
        port, folder = free_port(), shutil.copytree(APPS, Path(name), dirs_exist_ok=True)
        folder.chmod(0o755)  # Apache's workers do not run as root
        (folder / "requests.log").touch()
        (folder / "requests.log").chmod(0o666)
        with (folder / "server.log").open("ab") as log:
            child = subprocess.Popen(
                ["/bin/sh", "-c", command],
                cwd=folder,
                env=ENV | {"PORT": str(port), "HOME": name},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

        def is_listening() -> bool:
            assert child.poll() is None, (
                f"{(folder / 'server.log').read_text()}\nIf a program is missing: make setup-long"
            )
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until(is_listening, f"{command} listens", deadline_s=4 * CALL_S)
            yield port, folder
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)
            child.wait(CALL_S)


@contextlib.contextmanager
def running_nginx(app_port: int) -> Iterator[tuple[int, int]]:
    """Run nginx in front of an app. Yields its ports for HTTP/1 and HTTP/2."""
    h2_port = free_port()
    fill = f'sed -i "s/@port/$PORT/; s/@h2_port/{h2_port}/; s/@app_port/{app_port}/" nginx.conf'
    with running_server(f"{fill} && exec nginx -e stderr -p $PWD -c nginx.conf") as (port, _):
        yield port, h2_port
