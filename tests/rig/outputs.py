"""The keys of the JSON that commands print, as a surface (see surface.py): command and place → the keys there.

The commands run in this process. Their API answers each route with a sample of the type that the real route returns.
Every command runs twice, with `full` records and with `plain` ones that have their defaults, because an encoder may
omit those. In the same way, `full.yaml` has every field of the deployment file, and `plain.yaml` next to none.
"""

import contextlib
import json
import re
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

import click
import jwt
import msgspec
from click.testing import CliRunner

from rig.api.fake_api import answering
from rig.samples import TEXT, handlers, response_type, samples
from zlayer.cli import main
from zlayer.cli.devctl import devctl
from zlayer.cli.doctor.machine import Finding
from zlayer.cli.drill.drill_core import Outcome
from zlayer.config import SpecLimits
from zlayer.model.edge.dns_zones import SECRET_PREFIX
from zlayer.spec import dump, parse

FILES = Path(__file__).parents[1] / "unit" / "promise"
SERVICE = f"{TEXT}/{TEXT}"

# Each command that prints JSON, with the arguments of each of its outputs. Without `--json`, they get `-o json`.
COMMANDS: Mapping[str, tuple[str, ...]] = {
    "devctl dump-spec": ("FILE",),
    "devctl inspect": (TEXT,),
    "devctl token decode": ("JWT --json",),
    "zlayer access key ls": ("",),
    "zlayer access log": ("",),
    "zlayer access token ls": ("",),
    "zlayer access trust ls": ("",),
    "zlayer backup ls": ("", SERVICE),
    "zlayer backup target ls": ("",),
    "zlayer cache status": (SERVICE,),
    "zlayer certificate ls": ("",),
    "zlayer certificate show": (TEXT,),
    "zlayer cluster status": ("",),
    "zlayer config show": ("",),
    "zlayer cron ls": ("",),
    "zlayer ctx ls": ("",),
    "zlayer deploy": ("PLAIN --dry-run",),
    "zlayer describe": ("", TEXT),
    "zlayer dns ls": ("",),
    "zlayer doctor": ("",),
    "zlayer drill": ("--yes",),
    "zlayer events": ("", "--follow"),
    "zlayer get deployments": ("",),
    "zlayer get names": ("",),
    "zlayer get node": ("",),
    "zlayer get replicas": (SERVICE,),
    "zlayer get services": ("", TEXT),
    "zlayer images inspect": (TEXT,),
    "zlayer images ls": ("",),
    "zlayer images referrers": (TEXT,),
    "zlayer images secrets": ("",),
    "zlayer job ls": ("", SERVICE),
    "zlayer keys ls": ("",),
    "zlayer node describe": (TEXT,),
    "zlayer node ls": ("",),
    "zlayer notify ls": ("",),
    "zlayer repo ls": ("",),
    "zlayer plan": ("PLAIN",),
    "zlayer proxy slow": ("",),
    "zlayer proxy status": ("",),
    "zlayer proxy top": ("",),
    "zlayer proxy trace": (f"--host {TEXT}",),
    "zlayer proxy upgrade": ("",),
    "zlayer rollout history": (TEXT,),
    "zlayer rollout status": (f"{TEXT} --no-wait",),
    "zlayer secret ls": ("",),
    "zlayer env ls": (TEXT,),
    "zlayer sign-in ls": ("",),
    "zlayer spec dump": ("FILE",),
    "zlayer spec schema": ("",),
    "zlayer status": ("", TEXT),
    "zlayer token ls": ("",),
    "zlayer upgrade": ("--to 9.0.0",),
    "zlayer volume describe": (SERVICE,),
    "zlayer volume ls": ("",),
    "zlayer why": (TEXT, f"{TEXT} --since 1h"),
}
# Values that commands select by
_GIVEN = {"SecretView.name": f"{SECRET_PREFIX}{TEXT}", "StandbyView.service": SERVICE}
_GIVEN |= {"CertificateView.endpoints": (f"{SERVICE}/{TEXT}",)}
_LABELS = {"endpoints": "name", "volumes": "target", "files": "target", "steps": "id"}  # list → key of its entries


def prints_json(command: click.Command) -> bool:
    """Return whether the command has an option for results in JSON."""
    return any(
        "--json" in param.opts or ("-o" in param.opts and "json" in getattr(param.type, "choices", ()))
        for param in command.params
    )


def outputs() -> Iterator[tuple[str, list[str]]]:
    """Yield the keys of each object in each output."""
    for form in ("full", "plain"):
        with tempfile.TemporaryDirectory() as folder, _surroundings(Path(folder), form) as env:
            words = {"FILE": str(FILES / f"{form}.yaml"), "PLAIN": str(FILES / "plain.yaml")}
            words["JWT"] = jwt.encode({"sub": TEXT}, jwt.Key.load("k" * 32, "HS256"))
            for command, forms in COMMANDS.items():
                for arguments in forms:
                    argv = [words.get(word, word) for word in f"{command} {arguments}".split()]
                    name = " ".join(f"{command} {arguments} ({form})".split())
                    for place, keys in _find_keys(_run(argv, env), ""):
                        # The part `deployment_file` has the places of the schema's fields
                        is_in_schema = place and command == "zlayer spec schema"
                        yield f"{name} {'..' if is_in_schema else place or '.'}", keys


def _run(argv: list[str], env: Mapping[str, str | None]) -> Any:
    cli = {"zlayer": main.cli, "devctl": devctl.cli}[argv[0]]
    done = CliRunner().invoke(cli, [*argv[1:], *(() if "--json" in argv else ("-o", "json"))], obj={}, env=env)
    assert done.stdout, f"{' '.join(argv)} printed nothing: {done.exception!r} {done.stderr}"
    return json.loads(done.stdout)


def _find_keys(value: Any, place: str) -> Iterator[tuple[str, list[str]]]:
    """Yield place and keys of each object. Entries of a list are merged, unless their keys depend on their kind."""
    if isinstance(value, dict):
        yield place, list(value)
        for key, below in value.items():
            yield from _find_keys(below, f"{place}.{key}")
    elif isinstance(value, list):
        label = _LABELS.get(place.rpartition(".")[2])
        for entry in value:
            yield from _find_keys(entry, f"{place}[{entry.get(label, '') if isinstance(entry, dict) else ''}]")


@contextlib.contextmanager
def _surroundings(folder: Path, form: str) -> Iterator[Mapping[str, str | None]]:
    """Serve the API, replace what would inspect or disturb this machine, and yield the commands' environment."""
    is_full = form == "full"
    given = {
        **_GIVEN,
        "NodeView.role": "server" if is_full else "worker",
    }  # `status` builds another output for a worker
    answers: dict[str, Any] = {}
    for route, handler in handlers().items():
        path = route.split()[1]
        if route.startswith("GET /api/v1/") or route in ("POST /api/v1/plan", "POST /api/v1/proxy/upgrade"):
            name = f"{TEXT}.{TEXT}" if "/jobs/" in path else TEXT
            answers[re.sub(r"\{\w+\}", name, path)] = samples(response_type(handler), is_full=is_full, given=given)[0]
    spec = parse((FILES / f"{form}.yaml").read_bytes(), source=form, limits=SpecLimits()).require()
    answers[f"/api/v1/deployments/{TEXT}/spec"] = msgspec.Raw(dump(spec).encode())
    findings, outcomes = (samples(kind, is_full=is_full, given={}) for kind in (Finding, Outcome))
    checks = dict.fromkeys(("machine_findings", "mesh_findings", "member_findings", "clock_findings"), lambda *_: [])
    with (
        answering(folder / "api", answers),
        mock.patch.multiple("zlayer.cli.doctor.doctor", **checks, find_disks=lambda _: findings[0]),
        mock.patch.multiple("zlayer.cli.drill.drill", plan_steps=lambda *_: [], _run_steps=lambda *_: outcomes),
        mock.patch("zlayer.cli.status.events.time", sleep=mock.Mock(side_effect=KeyboardInterrupt)),  # ends --follow
    ):
        yield {
            **dict.fromkeys(("ZLAYER_HOST", "ZLAYER_CONTEXT", "ZLAYER_SERVER")),
            **dict.fromkeys(("XDG_CONFIG_HOME", "ZLAYER_DATA_DIR", "ZLAYER_RUN_DIR", "ZLAYER_CONFIG_DIR"), str(folder)),
            "ZLAYER_SOCKET": str(folder / "api"),
        }
