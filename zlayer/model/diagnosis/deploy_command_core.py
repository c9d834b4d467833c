"""Names the command that deploys a project again, for advice. Pure."""

import shlex
from pathlib import PurePath

from zlayer.model.api import CONVERTED, DeployRequest
from zlayer.model.deployment import Deployment
from zlayer.model.diagnosis.advice_core import UNKNOWN_DEPLOY

PUSH_USER = "push"  # the sender of the revisions that a push to a followed repository has made
_BUILT = "zlayer.local/"  # starts the names of the images that `zlayer ship` has built
_MAX_FILE_CHARS = 200
_ENDINGS = (".yaml", ".yml", ".json")
# `zlayer ship` finds these files itself
_USUAL_FILES = ("zlayer.yaml", "compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")


def name_file(request: DeployRequest) -> str:
    """Return the file that a request has sent; empty: it came from standard input, or its sender has named none."""
    file = request.source.removesuffix(CONVERTED)
    is_named = file != DeployRequest(spec="").source or bool(request.folder)
    return file if is_named and file.endswith(_ENDINGS) and file.isprintable() and len(file) <= _MAX_FILE_CHARS else ""


def name_deploy_command(spec: Deployment, file: str, by: str = "") -> str:
    """Return the command for the project's folder. `zlayer deploy` refuses a file with `build`, so a deployment with a
    built image needs `zlayer ship`, and so does a preview. `by`: the sender of the revision."""
    if by == PUSH_USER and not spec.branch:
        return "git push"
    if spec.branch or any(service.image.name.startswith(_BUILT) for service in spec.services.values()):
        is_usual = not file or PurePath(file).name in _USUAL_FILES
        command = "zlayer ship" if is_usual else f"zlayer ship {shlex.quote(file)}"
    else:
        command = f"zlayer deploy {shlex.quote(file)}" if file else UNKNOWN_DEPLOY
    if spec.branch:
        return f"{command} --preview"
    return f"{command} --env {spec.environment}" if spec.environment else command
