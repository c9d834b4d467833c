"""Changes each `${NAME}` of a compose project by the code of `zlayer env set`, with Docker Compose as the oracle.

`python -m rig.convert.inserted_names FOLDER...` prints the counts for further projects. No server runs: the project is
read as by `zlayer ship`, and the records are changed as by admission.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import NamedTuple
from unittest import mock
from urllib.parse import unquote

from msgspec.structs import replace

from rig.cli.docker_engine import PROGRAMS
from rig.convert.compose_projects import files_of
from zlayer.api.variable_requests_core import plan_request
from zlayer.cli.ship.compose_source import read_compose_source
from zlayer.cli.ship.dialog import Dialog
from zlayer.client.api_client import ApiError
from zlayer.control.secrets.secrets_core import with_versions
from zlayer.control.secrets.variable_state_core import VariableState
from zlayer.control.secrets.variables_core import Context, with_variables
from zlayer.convert import service_name
from zlayer.errors import ZlayerError
from zlayer.model.editions import KNOWN
from zlayer.model.origins import OriginsView
from zlayer.model.security.secrets import SecretRecord
from zlayer.model.security.variables import VariableOwner, VariablesRequest
from zlayer.node.runtime.workload.process_spec import resolve_env

VALUE = "Fresh-7731-pine"
CHANGED, WRONG, UNREAD = "changed", "WRONG", "project: not converted"
_REFUSALS = {
    "must be in the file": "refused: a database's setting",
    "share a secret": "refused: a database's or command's password, whose secret other variables share",
    "does not know": "refused: a variable's other parts are unknown",
    "only a deploy changes": "refused: another place",
}
_NAME = re.compile(r"\$\$|\$\{?([A-Za-z_]\w*)")

Variables = dict[tuple[str, str], str]  # by service and name


class Outcome(NamedTuple):
    name: str
    kind: str
    details: str = ""


class _NewServer:
    """A client whose server has no deployment and no image."""

    is_remote = False

    def get(self, path: str, *_: object, **__: object) -> OriginsView:
        if path.endswith("/origins"):
            return OriginsView(edition=KNOWN.newest, may_store_secrets=True)
        return self.raw()

    def raw(self, *_: object, **__: object) -> OriginsView:
        raise ApiError(404, {})


def change_each_name(project: Path) -> list[Outcome]:
    """Return what happens to each name that the project's files insert."""
    with tempfile.TemporaryDirectory(prefix="zt-inserted-") as home:
        folder = Path(shutil.copytree(project, Path(home, project.name), symlinks=True))
        shell = {"PATH": os.environ["PATH"], "HOME": home, "DOCKER_HOST": f"unix://{home}/none"}
        try:
            with mock.patch.dict(os.environ, shell, clear=True):
                deployed = _Deployed(folder)
        except ZlayerError as exc:
            return [Outcome("", UNREAD, str(exc))]
        return list(_compare(deployed, folder, shell))


class _Deployed:
    """The records of a project's first deploy."""

    def __init__(self, folder: Path) -> None:
        file = Path(files_of(folder)[0])
        source = read_compose_source(file, file.read_text(), _NewServer(), dialog=Dialog(yes=True, is_quiet=True))
        spec = source.parse()
        self.files = source.compose_files
        self.values = {name: "not sent" for one in spec.services.values() for name in one.secret_places}
        self.values |= source.secrets
        secrets = {name: _new_secret(name, spec.grantee) for name in self.values}
        self.state = VariableState(
            owner=VariableOwner.of(spec),
            specs=[with_versions(spec, secrets)],
            production=spec,
            secrets=secrets,
            origins={spec.key: source.values.origins},
        )

    def set_variable(self, name: str) -> tuple[Variables, str]:
        """Return the containers' variables after `zlayer env set`, and its warnings. Raises what refuses it."""
        plan = plan_request(self.state, VariablesRequest(values={name: VALUE}))
        choice, secrets = plan.choices[name], dict(self.state.secrets)
        changed = (choice.secret, *choice.further)
        for secret in changed:
            record = secrets.get(secret) or _new_secret(secret, self.state.owner.grantee)
            secrets[secret] = replace(record, version=2, variable=choice.variable)
        if choice.reserve is not None:
            changed = (*changed, copy := self.state.owner.name_secret(name))
            secrets[copy] = replace(_new_secret(copy, self.state.owner.grantee), variable=choice.reserve)
        return self.read_variables(secrets, self.values | dict.fromkeys(changed, VALUE)), " ".join(plan.warnings)

    def read_variables(self, secrets: Mapping[str, SecretRecord], values: Mapping[str, str]) -> Variables:
        [before] = self.state.specs
        spec = with_versions(
            with_variables(before, secrets, Context(insertions=self.state.find_insertions(before))), secrets
        )
        variables = {}
        for one in spec.services.values():
            opened = {name: values[name].encode() for name in one.secrets}
            env = resolve_env(one.container_env, {}, opened, filled=one.filled, replaced=one.replaced)
            variables |= {(one.name, key): value for key, value in env.items()}
        return variables


def _new_secret(name: str, grantee: str) -> SecretRecord:
    return SecretRecord(name=name, version=1, may_use=(grantee,), made_at=0.0, changed_at=0.0, deployed=(1,))


def _compare(deployed: _Deployed, folder: Path, shell: Mapping[str, str]) -> Iterator[Outcome]:
    dotenv = folder / ".env"
    lines = dotenv.read_text() if dotenv.exists() else ""
    written = "\n".join(Path(file).read_text() for file in deployed.files)
    names = sorted(set(_NAME.findall(re.sub(r"(?m)^\s*#.*", "", written))) - {"", *shell})
    theirs_before = _ask_compose(deployed, folder, shell) if names else {}
    ours_before = deployed.read_variables(deployed.state.secrets, deployed.values)
    for name in names:
        try:
            ours, warnings = deployed.set_variable(name)
        except ZlayerError as exc:
            if reason := next((reason for words, reason in _REFUSALS.items() if words in str(exc)), ""):
                yield Outcome(name, reason, str(exc))
                continue
            ours, warnings = None, str(exc)
        others = re.sub(rf"(?m)^\s*(export\s+)?{name}\s*=.*$", "", lines)
        if others == lines:  # a new line would be a new variable of the services with `env_file: .env`
            theirs = _ask_compose(deployed, folder, {**shell, name: VALUE})
        else:
            dotenv.write_text(f"{name}={VALUE}\n{others}")
            theirs = _ask_compose(deployed, folder, shell)
            dotenv.write_text(lines)
        if theirs is None or theirs_before is None:
            yield Outcome(name, "Compose refuses the value")
        elif theirs == theirs_before and name not in deployed.state.uses and not deployed.state.list_places(name):
            yield Outcome(name, "no deployed service inserts it")
        elif ours is None:
            yield Outcome(name, WRONG, warnings)
        else:
            # The conversion itself adds some variables, such as TZ, and percent-encodes passwords in URLs
            keys = {key for key, _ in (ours.items() ^ ours_before.items()) | (theirs.items() ^ theirs_before.items())}
            keys = {key for key in keys if not key[1].startswith("ARG_PASSWORD")}
            wrong = [key for key in sorted(keys) if not _is_equal(ours.get(key), theirs.get(key))]
            if (
                wrong
                and all(f"{key} of {service}" in warnings for service, key in wrong)
                and "is the secret" in warnings
            ):
                yield Outcome(name, "changed, with the named logins that have the same password")
            else:
                details = [(key, ours.get(key), theirs.get(key)) for key in wrong]
                yield Outcome(name, WRONG if wrong else CHANGED, str(details))


def _is_equal(ours: str | None, theirs: str | None) -> bool:
    return ours == theirs or (None not in (ours, theirs) and "://" in ours and unquote(ours) == unquote(theirs))


def _ask_compose(deployed: _Deployed, folder: Path, shell: Mapping[str, str]) -> Variables | None:
    """Return the variables of the deployed services; None: Compose refuses the project."""
    files = (f"--file={file}" for file in deployed.files)
    argv = [PROGRAMS / "cli-plugins" / "docker-compose", *files, "config", "--format=json"]
    done = subprocess.run(argv, cwd=folder, env=shell, capture_output=True, text=True, timeout=120)
    if done.returncode != 0:
        return None
    return {
        (service_name(name), key): value.replace("$$", "$")
        for name, service in json.loads(done.stdout)["services"].items()
        if service_name(name) in deployed.state.specs[0].services
        for key, value in service.get("environment", {}).items()
        if value is not None
    }


def main(folders: list[Path]) -> int:
    """Print each name that is not changed, and the counts. Return 1 if a result differs from Compose's."""
    counts = Counter[str]()
    with ProcessPoolExecutor(2) as pool:
        for folder, outcomes in zip(folders, pool.map(change_each_name, folders), strict=True):
            counts.update(outcome.kind for outcome in outcomes)
            for outcome in outcomes:
                if outcome.kind != CHANGED:
                    print(folder.parent.name, folder.name, *outcome, sep=" | ", flush=True)
    for kind, count in counts.most_common():
        print(f"{count:6} {kind}")
    return int(WRONG in counts)


if __name__ == "__main__":
    sys.exit(main([Path(word) for word in sys.argv[1:]]))
