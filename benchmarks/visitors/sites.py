"""The same gunicorn app behind each proxy: on a complete node, and in a separate network namespace for each peer.

The peers have their default settings, except limits that would refuse a case's requests. A name that ends with `-tuned`
has `tcp_notsent_lowat` = 16 KiB in its namespace.
"""

import contextlib
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec
from rig.instance import Instance
from rig.namespaces import Namespaces
from rig.specs import deployment

from benchmarks.children import child, output_of, tool, wait_until
from benchmarks.plan import MeasureError, Plan
from benchmarks.proxy import certificate

HOST = "pages.test"
PLAIN_PORT = 8080  # of an app without TLS; the others have 443
APP_PORT = 9001  # of a peer's first replica
GUNICORN = "/usr/bin/gunicorn"
PACKAGES = {"nginx": "nginx-light", "haproxy": "haproxy", "caddy": "caddy", "h2o": "h2o"}
DEFAULTS = tuple(PACKAGES)
TUNED = tuple(f"{name}-tuned" for name in DEFAULTS)


class App(msgspec.Struct, frozen=True):
    """How gunicorn runs."""

    option: str
    replicas: int = 1
    has_tls: bool = True
    has_http3: bool = False  # on zlayer; Caddy has it by default


THREADS = App("--threads=20")
SYNC_WORKERS = App("--workers=2")  # as in examples/apps/django


class Site(msgspec.Struct, frozen=True):
    """A proxy with its app, which answers for HOST on all addresses of the namespace."""

    name: str
    space: Namespaces
    folder: Path


@contextlib.contextmanager
def running_sites(plan: Plan, app: App, peers: Sequence[str]) -> Iterator[list[Site]]:
    """Yield zlayer's site and those of the peers, each of which has answered. Raises MeasureError."""
    with contextlib.ExitStack() as stack:
        sites = []
        for name in reversed(("zlayer", *(() if plan.is_alone else peers))):  # the peers start during the deploy
            folder = plan.folder / name
            folder.mkdir()
            stack.callback(shutil.rmtree, folder)
            folder.chmod(0o755)
            shutil.copy(Path(__file__).with_name("app.py"), folder)
            start = _zlayer(folder, app) if name == "zlayer" else _peer(name, folder, app)
            sites.insert(0, Site(name, stack.enter_context(start), folder))
        for site in sites:
            wait_for_answer(site, app)
        yield sites


def wait_for_answer(site: Site, app: App) -> None:
    """Wait until the app answers through the proxy. Raises MeasureError."""
    url = f"https://{HOST}/" if app.has_tls else f"http://{HOST}:{PLAIN_PORT}/"
    argv = site.space.enter(["curl", "-skf", "--noproxy", "*", "-m", "5", "--connect-to", "::127.0.0.1:", url])

    def answers() -> bool:
        return subprocess.run(argv, capture_output=True, check=False).returncode == 0

    wait_until(answers, f"an answer from {site.name}", site.folder / "log", timeout_s=60)


def _gunicorn(folder: str, port: int, app: App) -> list[str]:
    return [GUNICORN, "--chdir", folder, "--worker-tmp-dir", "/dev/shm", "-b", f"0.0.0.0:{port}", app.option, "app"]  # noqa: S108


@contextlib.contextmanager
def _zlayer(folder: Path, app: App) -> Iterator[Namespaces]:
    """The containers get the machine's /usr, so that they run the same gunicorn as the peers."""
    protocol = "https" if app.has_tls else "http"
    endpoint = {"name": "web", "protocol": protocol, "host": HOST, "port": 8080, "expose": "public"}
    web = {
        "image": {"name": "127.0.0.1:3675/zlayer/echo:v1"},
        "command": {"entrypoint": _gunicorn("/site", 8080, app)},
        "volumes": [
            {"host": "/usr", "target": "/usr", "read_only": True},
            {"host": str(folder), "target": "/site", "read_only": True},
        ],
        "scale": {"mode": "fixed", "replicas": app.replicas},
        "endpoints": [endpoint],
        "health": {"check": {"type": "http", "url": "http://web:8080/"}},
        "update": {"min_healthy_time": "0s"},
    }
    if app.has_http3:
        web["endpoints"] = [{**endpoint, "http3": True}]
    try:
        with Instance() as node:
            node.extra = ["--allow-host-path", "/usr", "--allow-host-path", str(folder)]
            node.start()
            node.deploy(deployment("bench", web=web))
            yield node.space
    except AssertionError as exc:
        raise MeasureError(str(exc)) from exc


@contextlib.contextmanager
def _peer(name: str, folder: Path, app: App) -> Iterator[Namespaces]:
    program, _, variant = name.partition("-")
    certificate.written(folder)
    text, options = _queueing_haproxy(app) if variant == "maxconn" else _CONFIGURATIONS[program](folder)
    (folder / "config").write_text(text)
    commands = [_gunicorn(str(folder), APP_PORT + number, app) for number in range(app.replicas)]
    commands.append([tool(program, PACKAGES[program]), *options, str(folder / "config")])
    env = {"PATH": "/usr/bin:/bin", "HOME": str(folder)}
    with contextlib.closing(Namespaces()) as space, contextlib.ExitStack() as stack:
        if variant == "tuned":
            output_of(space.enter(["sysctl", "-qw", "net.ipv4.tcp_notsent_lowat=16384"]), timeout_s=10)
        for argv in commands:
            # Without the kill, gunicorn and the proxies would wait for visitors whose link no longer exists.
            stack.callback(stack.enter_context(child(space.enter(argv), folder / "log", env=env)).kill)
        yield space


_Configuration = tuple[str, list[str]]  # the file's text, and the options before its path
_HAPROXY = "listen app\nmode http\ntimeout client 50s\ntimeout server 50s\ntimeout connect 5s\n"  # Debian's timeouts


def _nginx(folder: Path) -> _Configuration:
    return (
        f"daemon off; pid {folder}/pid; events {{}} http {{ access_log off; client_max_body_size 0;\n"
        f"client_body_temp_path {folder}/b; proxy_temp_path {folder}/p;\n"
        f"ssl_certificate {folder}/chain.pem; ssl_certificate_key {folder}/key.pem; ssl_protocols TLSv1.2 TLSv1.3;\n"
        f"server {{ listen 443 ssl http2; location / {{ proxy_pass http://127.0.0.1:{APP_PORT}; }} }} }}\n"
    ), ["-e", "stderr", "-c"]


def _haproxy(folder: Path) -> _Configuration:
    bind = f"bind :443 ssl crt {folder}/both.pem alpn h2,http/1.1\n"
    return f"{_HAPROXY}{bind}server app 127.0.0.1:{APP_PORT}\n", ["-db", "-f"]


def _queueing_haproxy(app: App) -> _Configuration:
    """Each replica gets as many requests as it has workers; the others wait in haproxy for 2 s."""
    workers = app.option.removeprefix("--workers=")
    servers = "".join(f"server s{n} 127.0.0.1:{APP_PORT + n} maxconn {workers}\n" for n in range(app.replicas))
    return f"{_HAPROXY}bind :{PLAIN_PORT}\ntimeout queue 2s\noption abortonclose\n{servers}", ["-db", "-f"]


def _caddy(folder: Path) -> _Configuration:
    return (
        f"{{\nadmin off\nauto_https off\n}}\n:443 {{\ntls {folder}/chain.pem {folder}/key.pem\n"
        f"reverse_proxy 127.0.0.1:{APP_PORT}\n}}\n"
    ), ["run", "--adapter", "caddyfile", "--config"]


def _h2o(folder: Path) -> _Configuration:
    tls = f"certificate-file: {folder}/chain.pem, key-file: {folder}/key.pem, ocsp-update-interval: 0"
    paths = f"/: {{proxy.reverse.url: 'http://127.0.0.1:{APP_PORT}/'}}"
    return f"{{listen: {{port: 443, ssl: {{{tls}}}}}, hosts: {{{HOST}: {{paths: {{{paths}}}}}}}}}\n", ["-c"]


_CONFIGURATIONS: dict[str, Callable[[Path], _Configuration]] = {
    "nginx": _nginx,
    "haproxy": _haproxy,
    "caddy": _caddy,
    "h2o": _h2o,
}
