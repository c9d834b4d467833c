"""The command line starts fast, has complete help, and never shows a traceback."""

import inspect
import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import click
import pytest

from zlayer import DEFAULT_SOCKET
from zlayer.base.paths import Paths
from zlayer.cli import docs, main
from zlayer.cli.devctl import devctl
from zlayer.cli.lazy import command_contexts
from zlayer.cli.node.serve import serve
from zlayer.cli.parameters import DURATION
from zlayer.config import Config

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs" / "cli.md"


def zlayer(*argv: str, **env: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "zlayer", *argv],
        capture_output=True,
        text=True,
        timeout=20,
        stdin=subprocess.DEVNULL,
        env={**os.environ, **env},
    )


MAY_READ = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")  # a checkout below /root
AS_NOBODY = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *MAY_READ)
COMMANDS = [ctx for cli, name in ((main.cli, "zlayer"), (devctl.cli, "devctl")) for ctx in command_contexts(cli, name)]
WITHOUT_EXAMPLE = {"devctl run"}


def test_help_imports_no_command_and_no_slow_module() -> None:
    code = (
        "import sys; from zlayer.cli.main import cli;"
        "cli.main(['--help'], standalone_mode=False); print(sorted(sys.modules))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=20)
    loaded = done.stdout.rpartition("[")[2]
    for module in ("msgspec", "yaml", "rich", "zlayer.cli.app.deploy", "zlayer.spec", "http.client"):
        assert f"'{module}'" not in loaded


def test_the_prepared_help_page_needs_no_module_that_a_release_starts_without() -> None:
    """The command of a release starts Python without the module `site`, which imports `os`."""
    code = f"import sys; sys.path.append({str(ROOT)!r}); import zlayer.cli.start; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-IS", "-c", code], capture_output=True, text=True, timeout=20)
    loaded = {*done.stdout.split()}
    assert "zlayer.cli.start" in loaded
    assert not loaded & {"os", "re", "site"}


def test_status_imports_no_slow_module_that_it_does_not_need() -> None:
    code = "import sys; first = {*sys.modules}; import zlayer.cli.status.status; print(*sys.modules.keys() - first)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=20)
    loaded = {*done.stdout.split()}
    assert "zlayer.cli.status.status" in loaded
    slow = {"asyncio", "ctypes", "hashlib", "json", "rich", "shutil", "subprocess", "tempfile", "yaml"}
    assert not loaded & {*slow, "zlayer.model.deployment"}


def test_garbage_collection_is_on_while_a_command_runs() -> None:
    code = (
        "import atexit, gc, sys; from zlayer.cli.start import main; sys.argv = ['zlayer', 'completion', 'bash'];"
        "atexit.register(lambda: print(gc.isenabled(), gc.get_freeze_count() > 0)); main()"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=20)
    assert done.stdout.splitlines()[-1] == "True True"


def test_help_prints_the_prepared_page_without_importing_click() -> None:
    imports = zlayer("--help", COLUMNS="80", PYTHONPROFILEIMPORTTIME="1").stderr
    loaded = {line.rpartition("|")[2].strip() for line in imports.splitlines()}
    assert "zlayer.cli.first_page" in loaded
    assert not loaded & {"click", "msgspec", "zlayer.cli.main"}


def test_the_prepared_help_page_is_up_to_date() -> None:
    page = zlayer("--help", COLUMNS="80")
    assert (page.returncode, page.stdout) == (0, docs.first_page()), (
        "python -m zlayer.cli.docs first > zlayer/cli/first_page.py"
    )
    assert zlayer("--help", COLUMNS="60").stdout != page.stdout


def test_help_reports_a_full_disk_without_a_traceback() -> None:
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "zlayer", "--help"], stdout=full, stderr=subprocess.PIPE, timeout=20
        )
    assert (done.returncode, b"Traceback" in done.stderr) == (1, False), done


@pytest.mark.parametrize("ctx", COMMANDS, ids=lambda ctx: ctx.command_path)
def test_every_command_has_help_and_an_example(ctx: click.Context) -> None:
    text = ctx.command.get_help(ctx)
    assert ctx.command.help
    if ctx.command_path not in WITHOUT_EXAMPLE:
        assert re.search(r"^  Examples?:\n    \S", text, re.MULTILINE), text


@pytest.mark.parametrize("ctx", COMMANDS, ids=lambda ctx: ctx.command_path)
def test_every_command_takes_the_parameters_that_it_declares(ctx: click.Context) -> None:
    function = ctx.command.callback
    if function is None:
        return
    signature = inspect.signature(function)
    context = [ctx] if "ctx" in signature.parameters else []  # of click.pass_context
    signature.bind(*context, **{param.name: None for param in ctx.command.params if param.expose_value})


@pytest.mark.parametrize("ctx", COMMANDS, ids=lambda ctx: ctx.command_path)
def test_every_example_uses_existing_commands_and_options(ctx: click.Context) -> None:
    known = {command.command_path: command for command in COMMANDS}
    text = inspect.cleandoc(ctx.command.help or "")
    examples = re.findall(r"^  \S.*", text.partition("Example")[2], re.MULTILINE)
    assert examples or "Example" not in text
    for line in examples:
        found = re.search(r"\b(zlayer|devctl)\b.*?(?= -- | [|>&#]|$)", line)
        assert found, line
        path, names, given = "", {"--help", "-h"}, set()
        for word in re.findall(r'"[^"]*"|\S+', found[0]):
            if (longer := f"{path} {word}".strip()) in known:
                path, command = longer, known[longer]
                names |= {
                    name
                    for param in command.command.get_params(command)
                    for name in (*param.opts, *param.secondary_opts)
                }
            elif word.startswith("--"):
                given.add(word.partition("=")[0])
            elif word.startswith("-"):  # -it is -i and -t
                given |= {f"-{letter}" for letter in word[1:]}
        assert path, line
        assert given <= names, line


def test_the_page_of_commands_is_up_to_date() -> None:
    command = [sys.executable, "-m", "zlayer.cli.docs"]  # a new process: click caches help options of earlier tests
    page = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout
    assert page == PAGE.read_text(), "python -m zlayer.cli.docs > docs/cli.md"


def test_the_socket_of_the_command_line_is_the_server_s() -> None:
    assert str(Paths.of(Config()).socket) == DEFAULT_SOCKET


def test_every_option_of_serve_may_be_a_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    """The unit of `zlayer setup --unit` sets such variables in its environment file."""
    monkeypatch.setenv("ZLAYER_HTTP_PORT", "8080")
    monkeypatch.setenv("ZLAYER_TRUSTED_PROXY", "10.0.0.0/8 2001:db8::/32")
    monkeypatch.setenv("ZLAYER_ALLOW_PRIVILEGED", "1")
    given = {name: value for name, value in serve.make_context("serve", []).params.items() if value}
    assert given == {"http_port": 8080, "trusted_proxy": ("10.0.0.0/8", "2001:db8::/32"), "allow_privileged": True}


@pytest.mark.parametrize("text", ["abc", "", "5", "1.5h"])
def test_an_invalid_duration_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(click.BadParameter, match=r"is not a duration such as 30s or 1m30s"):
        DURATION.convert(text, None, None)


def test_a_misspelt_command_is_a_usage_error_with_a_suggestion() -> None:
    done = zlayer("deply")
    assert done.returncode == 2
    assert "Did you mean 'deploy'" in done.stderr


@pytest.mark.parametrize(
    "argv",
    [
        ("get", "deployments", "-o", "xml"),
        ("get", "replicas", "shop"),
        ("logs",),
        ("logs", "shop/web/0"),
        ("logs", "shop/web/1/2"),
        ("logs", "shop//1"),
        ("scale", "shop/web/2", "3"),
        ("scale", "shop/web", "-1"),
        ("scale", "shop/web", "many"),
        ("stop", "shop/web/1"),
        ("deploy", "/nonexistent.yaml"),
        ("events", "/web"),
        ("events", "a/b/c"),
        ("exec", "shop/web"),
        ("down",),
        ("down", "shop/web"),
        ("status", "shop/web"),
        ("down", "shop", "--timeout", "5"),
        ("completion", "tcsh"),
    ],
)
def test_a_wrong_command_line_exits_2_with_a_reason_on_stderr(argv: tuple[str, ...]) -> None:
    done = zlayer("--socket", "/nonexistent.sock", *argv)
    assert (done.returncode, done.stdout) == (2, ""), done
    assert "Error:" in done.stderr
    assert "Traceback" not in done.stderr


def test_a_missing_server_is_an_error_without_a_traceback() -> None:
    done = zlayer("--socket", "/nonexistent.sock", "get", "deployments")
    assert (done.returncode, done.stdout) == (1, "")
    assert "zlayer does not answer" in done.stderr
    assert "try:" in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.root
def test_a_user_who_may_not_open_the_socket_is_told_to_use_root(tmp_path: Path) -> None:
    path = tmp_path / "zlayer.sock"
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        path.chmod(0o660)
        argv = [*AS_NOBODY, sys.executable, "-m", "zlayer", "--socket", str(path), "status"]
        done = subprocess.run(argv, capture_output=True, text=True, timeout=20)
    assert (done.returncode, "as root" in done.stderr) == (1, True), done


def test_invalid_text_on_standard_input_is_reported() -> None:
    argv = [sys.executable, "-m", "zlayer", "--socket", "/nonexistent.sock", "deploy", "-"]
    done = subprocess.run(argv, capture_output=True, timeout=20, input=b"a: \xff")
    assert (done.returncode, b"stdin is not UTF-8 text" in done.stderr) == (1, True), done


def test_debug_shows_the_traceback() -> None:
    assert "Traceback" in zlayer("--debug", "--socket", "/nonexistent.sock", "get", "deployments").stderr
    assert "Traceback" in zlayer("--socket", "/nonexistent.sock", "get", "node", ZLAYER_DEBUG="1").stderr


def test_an_option_debug_of_the_command_in_exec_is_ignored() -> None:
    done = zlayer("--socket", "/nonexistent.sock", "exec", "shop/web", "--", "tool", "--debug")
    assert (done.returncode, "Traceback" in done.stderr) == (1, False)


def test_devctl_suggests_a_similar_command() -> None:
    done = subprocess.run(
        [sys.executable, "-c", "from zlayer.cli.devctl.devctl import main; main()", "rnu"],
        capture_output=True,
        text=True,
        timeout=20,
    )
    assert (done.returncode, "Did you mean 'run'" in done.stderr) == (2, True)


@pytest.mark.root
def test_devctl_run_without_root_is_refused() -> None:
    code = "from zlayer.cli.devctl.devctl import main; main()"
    argv = [*AS_NOBODY, sys.executable, "-c", code, "run", os.devnull]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=20)
    assert (done.returncode, "only root can run" in done.stderr) == (1, True), done


@pytest.mark.root
@pytest.mark.parametrize("option", ["--data-dir", "--run-dir"])
def test_uninstall_refuses_a_folder_that_no_instance_has_used(tmp_path: Path, option: str) -> None:
    foreign = tmp_path / "srv"
    foreign.mkdir()
    (foreign / "letter").touch()
    folders = {"--data-dir": tmp_path / "data", "--run-dir": tmp_path / "run", option: foreign}
    words = [str(word) for pair in folders.items() for word in pair]
    done = zlayer("uninstall", "--yes", "--instance", "zt-none", *words)
    assert (done.returncode, (foreign / "letter").exists()) == (1, True), done
    assert str(foreign) in done.stderr
