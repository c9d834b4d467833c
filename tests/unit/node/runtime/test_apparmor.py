"""The AppArmor profile of containers: its syntax, and which containers get it."""

import subprocess
from pathlib import Path

import msgspec
import pytest
from rig.namespaces import need

from zlayer.node.runtime.bundle import apparmor
from zlayer.node.runtime.bundle.accounts import Account
from zlayer.node.runtime.bundle.apparmor import AppArmor, profile_of
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.bundle.oci_config import HostFacts, build_config
from zlayer.node.runtime.command import CommandSpec
from zlayer.node.runtime.oci.exec_process import process_document
from zlayer.node.runtime.protocol import ContainerSpec

FACTS = HostFacts("/zlayer/zl-0", True, True, 1024, 0, 1 << 20, {}, apparmor="zlayer-default")
SPEC = ContainerSpec(id="zl-0", layers=(Path("/l"),), argv=("/a",), log_path=Path("/log"))


def test_apparmor_parser_accepts_the_profile() -> None:
    argv = [need("apparmor_parser", "apparmor"), "--skip-kernel-load", "--skip-cache", "--names"]
    done = subprocess.run(argv, input=profile_of("zt-default"), capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout.strip()) == (0, "zt-default"), done.stderr


def test_the_profile_denies_cipher_sockets_and_allows_signals_within_its_stack() -> None:
    rules = {line.strip() for line in profile_of("zt").splitlines()}
    assert {"deny network alg,", "signal (send) peer=zt//&*,", "ptrace (read, trace) peer=zt//&*,"} <= rules


@pytest.mark.parametrize(
    ("fields", "expected"),
    [({}, "zlayer-default"), ({"privileged": True}, None), ({"add_capabilities": ("CAP_SYS_ADMIN",)}, None)],
)
def test_containers_that_may_mount_get_no_profile(fields: dict[str, object], expected: str | None) -> None:
    spec = msgspec.structs.replace(SPEC, **fields)
    process = build_config(spec, Account(0, 0), FACTS)["process"]
    assert isinstance(process, dict)
    assert process.get("apparmorProfile") == expected


class Kernel:
    """AppArmor's files, and a fake apparmor_parser that adds loaded profiles to them and records its calls."""

    def __init__(self, folder: Path) -> None:
        self.enabled, self.loaded, self.parser, self._said = (folder / name for name in ("on", "all", "parser", "said"))

    def install_parser(self) -> None:
        listed = f"sed -n 's/^profile \\([^ ]*\\) .*/\\1 (enforce)/p' >>{self.loaded}"
        self.parser.write_text(f"#!/bin/sh\necho $1 >>{self._said}\n{listed}\n")
        self.parser.chmod(0o755)

    def asked(self) -> list[str]:
        return self._said.read_text().split() if self._said.exists() else []


@pytest.fixture
def kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Kernel:
    made = Kernel(tmp_path)
    monkeypatch.setattr(apparmor, "ENABLED", made.enabled)
    monkeypatch.setattr(apparmor, "LOADED", made.loaded)
    monkeypatch.setattr(apparmor, "PARSER", str(made.parser))
    return made


def test_each_control_process_loads_the_profile_once(kernel: Kernel) -> None:
    """A new release may have a changed profile."""
    here = AppArmor("zt")
    assert here.profile() == ""  # no AppArmor
    kernel.enabled.write_text("Y\n")
    assert here.profile() == ""  # AppArmor's files do not exist, as in a container
    kernel.loaded.write_text("zt-default-other (enforce)\n")
    assert here.profile() == ""  # no parser
    kernel.install_parser()
    assert [here.profile(), here.profile(), kernel.asked()] == ["zt-default", "zt-default", ["--replace"]]
    assert [AppArmor("zt").profile(), kernel.asked()] == ["zt-default", ["--replace"] * 2]
    kernel.parser.unlink()
    assert AppArmor("zt").profile() == "zt-default"  # a profile loaded by an earlier process is better than none


@pytest.mark.parametrize("has_profile", [True, False])
async def test_the_profile_is_loaded_again_before_a_command(kernel: Kernel, tmp_path: Path, has_profile: bool) -> None:
    """Another program may have unloaded the profile; without it the runtime would refuse the command."""
    kernel.install_parser()
    kernel.enabled.write_text("Y\n")
    kernel.loaded.write_text("zt-default-other (enforce)\n")
    process = {"args": ["/a"], "env": ["A=1"], **({"apparmorProfile": "zt-default"} if has_profile else {})}
    bundle, here = Bundle(tmp_path), AppArmor("zt")
    bundle.config.write_bytes(msgspec.json.encode({"process": process}))
    for _ in range(2):
        told = msgspec.json.decode(await process_document(bundle, CommandSpec(("/b",)), here))
        assert told == process | {"args": ["/proc/self/fd/3", "/b"]}
    assert kernel.asked() == ["--replace"] * has_profile


def test_uninstall_removes_the_profile_if_it_is_loaded(kernel: Kernel) -> None:
    kernel.install_parser()
    kernel.enabled.write_text("Y\n")
    kernel.loaded.write_text("zt-default-other (enforce)\n")
    AppArmor("zt").remove()
    assert kernel.asked() == []
    kernel.loaded.write_text("zt-default (enforce)\n")
    AppArmor("zt").remove()
    assert kernel.asked() == ["--remove"]
