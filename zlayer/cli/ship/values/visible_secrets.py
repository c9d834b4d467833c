"""Finds keys and passwords that stay in a converted project, where every reader sees them."""

import re
from collections.abc import Iterable, Iterator

from zlayer.convert.tokens import has_token
from zlayer.model.deployment import Service

_PASSWORD = re.compile(r"""(?i)(?:password|passwd|secret|token|api[_-]?key)["']? *[:=] *["']?[^\s"'${/]{6}""")


def describe_visible_secrets(services: Iterable[Service]) -> Iterator[str]:
    """Yield a warning for each such variable and file."""
    for service in services:
        for name, value in service.env.items():
            if has_token(value):
                fix = f"Ship it from .env with an operator's key, or name it {name}_SECRET"
                yield f"warning: every reader sees {name} of {service.name}, which looks like a key. {fix}"
        if has_token(str((service.command, service.health, service.image.build))):
            yield f"warning: every reader sees a key in a command or build of {service.name}. Name it …_SECRET"
        for file in service.files:
            if file.content and (has_token(file.content) or _PASSWORD.search(file.content)):
                fix = "If it has a password, list it under `secrets` in the compose file"
                yield f"warning: every reader sees the file {file.target} of {service.name}. {fix}"
