"""Finds keys and passwords that stay in a converted project, where every reader sees them.

They only cause a warning: as secrets, they would stop the deploys of a key that may not store any.
"""

import re
from collections.abc import Iterable, Iterator

from zlayer.model.deployment import Service

_TOKEN = re.compile(
    r"\b(?:[sr]k_live_|whsec_|gh[pousr]_|github_pat_|glpat-|xox[abp]-|sk-(?:proj|ant)-|SG\.)[\w-]{16}"
    r"|hooks\.slack\.com/services/\w|discord(?:app)?\.com/api/webhooks/\d"
)
_PASSWORD = re.compile(r"""(?i)(?:password|passwd|secret|token|api[_-]?key)["']? *[:=] *["']?[^\s"'${/]{6}""")


def describe_visible_secrets(services: Iterable[Service]) -> Iterator[str]:
    """Yield a warning for each such variable and file."""
    for service in services:
        for name, value in service.env.items():
            if _TOKEN.search(value):
                fix = f"To make it a secret, name it {name}_SECRET"
                yield f"warning: every reader sees {name} of {service.name}, which looks like a key. {fix}"
        for file in service.files:
            if file.content and (_TOKEN.search(file.content) or _PASSWORD.search(file.content)):
                fix = "If it has a password, list it under `secrets` in the compose file"
                yield f"warning: every reader sees the file {file.target} of {service.name}. {fix}"
