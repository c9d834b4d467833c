"""The completion scripts, run in their shells. A fake `zlayer` prints the kinds of names that a script requests."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

COMPLETE = {  # shell code that prints the completions of a line
    "bash": """
        enable -n mapfile readarray compopt  # as in the bash 3.2 of macOS
        source "$1"; read -ra COMP_WORDS <<< "$2"; [[ $2 = *" " ]] && COMP_WORDS+=("")
        COMP_CWORD=$((${#COMP_WORDS[@]} - 1)); _zlayer; printf '%s\\n' "${COMPREPLY[@]}"
    """,
    "zsh": """
        compdef() { : }; _files() { : }
        compadd() { shift; for word in "$@"; do case "$word" in "$PREFIX"*) print -r -- "$word" ;; esac; done }
        source "$1"; words=(${=2}); [[ $2 = *" " ]] && words+=("")
        CURRENT=$#words; PREFIX=$words[-1]; _zlayer
    """,
    "fish": """
        source $argv[2]; complete -C $argv[3]
    """,
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the scripts and the fake `zlayer`."""
    folder = tmp_path_factory.mktemp("completion")
    fake = folder / "zlayer"
    fake.write_text('#!/bin/sh\n[ "$1" = --names ] && echo "of:$2"\n')
    fake.chmod(0o755)
    for shell in COMPLETE:
        printed = subprocess.run([sys.executable, "-m", "zlayer", "completion", shell], capture_output=True, check=True)
        (folder / shell).write_bytes(printed.stdout)
    return folder


def completions(folder: Path, shell: str, line: str) -> set[str]:
    done = subprocess.run(
        [shell, "-c", COMPLETE[shell], "x", str(folder / shell), line],
        capture_output=True, text=True, timeout=20, cwd=folder,
        env={**os.environ, "PATH": f"{folder}:{os.environ['PATH']}", "HOME": str(folder)},
    )  # fmt: skip
    assert done.stderr == ""
    return {line.split("\t")[0] for line in done.stdout.splitlines() if line}


@pytest.mark.parametrize("shell", COMPLETE)
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("zlayer sta", {"start", "status"}),
        ("zlayer scale --no", {"--no-wait"}),
        ("zlayer get re", {"replicas"}),
        ("zlayer down ", {"of:deployments"}),
        ("zlayer logs -f ", {"of:deployments,services"}),
        ("zlayer volume backup ", {"of:volumes"}),
        ("zlayer --context ", {"of:contexts"}),
        ("zlayer job run ", {"of:jobs"}),
    ],
)
def test_a_shell_completes_commands_options_and_names(folder: Path, shell: str, line: str, expected: set[str]) -> None:
    assert completions(folder, shell, line) == expected


def test_install_writes_the_script_where_the_shell_looks_for_it(tmp_path: Path) -> None:
    env = {**os.environ, "XDG_CONFIG_HOME": str(tmp_path), "SHELL": "/usr/bin/fish"}
    words = [sys.executable, "-m", "zlayer", "completion", "--install"]
    done = subprocess.run(words, capture_output=True, text=True, env=env, timeout=20)
    file = tmp_path / "fish" / "completions" / "zlayer.fish"
    assert str(file) in done.stdout
    assert "complete -c zlayer" in file.read_text()
