"""Guesses from a service's command whether it is a task or a client, because compose files do not declare
it."""

import re

from zlayer.convert.service_draft import ServiceDraft

_SEPARATOR = re.compile(r"&&|\|\||[;\n]")  # separates the commands in a shell script
_TASKS = re.compile(
    r"exit 0|\bmigrate\b|\bdb:(?:create|migrate|prepare|setup|seed)\b|\bupgrade heads?\b|\bcollectstatic\b|\bcreatedb\b"
    r"|(?:^|\s)mc (?:alias|mb|policy|anonymous|admin)\b|\brs\.initiate\b|\bwp core install\b|\bloaddata\b"
    r"|\bkafka-topics\b"
)
_CLIENTS = re.compile(  # programs that connect to a server
    r"(?:^|[\s/;&])(?:psql|pg_dump\w*|pg_basebackup|mysql|mysqldump|mariadb|mariadb-dump|redis-cli|mongo|mongosh|mongodump"
    r"|mc|cron\S*|crond|artisan|wp)(?:\s|$)"
)
_WAITS = re.compile(
    r"(?:\S*sh -\w*c )?[\"']?(?:exec )?(?:\S*/)?(?:sleep|tail)(?:\s|$)"
)  # keeps a container open for `exec`


def is_one_shot(draft: ServiceDraft) -> bool:
    """Return whether the service's last command is known to exit when its work is done, such as a database
    migration."""
    return _TASKS.search(_last_command(draft)) is not None


def is_client(draft: ServiceDraft) -> bool:
    """Return whether the service runs a client instead of the image's server, such as a backup of a database, or
    only waits."""
    if _WAITS.match(_last_command(draft)):
        return True
    image = draft.get("image")
    return _CLIENTS.search(_command(draft)) is not None or (image is not None and ":cli" in image.text)


def has_own_command(draft: ServiceDraft) -> bool:
    """Return whether the compose file overrides the image's command."""
    return _command(draft) != ""


def _last_command(draft: ServiceDraft) -> str:
    parts = [part.strip(" \"'") for part in _SEPARATOR.split(_command(draft))]
    return next((part for part in reversed(parts) if part), "")


def _command(draft: ServiceDraft) -> str:
    found = [draft.get(key) for key in ("entrypoint", "command")]
    return " ".join(item.text for one in found if one is not None for item in one.items)
