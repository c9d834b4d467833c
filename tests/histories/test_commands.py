"""The table of commands that the histories share, and the routes that it must cover."""

import re

import pytest

from histories.commands import COMMANDS, UnknownAdviceError, list_advised
from histories.routes import find_route, list_routes

CHANGING = re.compile(
    r"(POST|PUT|DELETE) /api/v1/(deployments|jobs|cron|volumes|nodes?|backups?|backup-\w+|data-backups|recovery-plan)\b"
)
SERVICE = "/api/v1/deployments/{deployment}/services/{service}"
VOLUME = "/api/v1/volumes/{deployment}/{volume}"
OF_RESTORE_ALL = {
    "POST /api/v1/recovery-plan",
    "POST /api/v1/deployments/{name}/services/{service}/restore/prepare",
}
EXEMPT = {
    "needs registries and certificates; the steps call its `find_losses`, `upgrade_data` and `admit`": [
        "POST /api/v1/deployments"
    ],
    "has a body that no line can hold; `recovery/story.py` calls it, or the one method that it calls": [
        "PUT /api/v1/backup-targets/{name}",
        f"PUT {SERVICE}/database/dump",
        "POST /api/v1/backups",
        "POST /api/v1/backups/key",
    ],
    "only reads the targets, as the plan of a recovery does": [
        "POST /api/v1/data-backups/{name}/refresh",
        f"POST {SERVICE}/backups/changes",
    ],
    "works in a temporary copy, or in a database of its own": [
        f"POST {SERVICE}/backups/verify",
        f"POST {SERVICE}/restore/table",
    ],
    "runs inside a container, which simulated nodes lack": [
        *(f"POST {SERVICE}/{name}" for name in ("attach", "exec", "forward", "sessions", "database/login")),
        *(f"POST {SERVICE}/{name}" for name in ("freeze", "thaw", "checkpoint")),
        f"PUT {SERVICE}/files",
    ],
    "streams an archive, which simulated nodes do not read": [
        f"PUT {VOLUME}/archive",
        f"PUT {VOLUME}/copy",
        f"DELETE {VOLUME}/copy",
    ],
    "changes only variables; `senders.py` has it as a step": ["POST /api/v1/deployments/{name}/variables"],
    "changes only what the proxy does": [f"POST {SERVICE}/{name}" for name in ("pause", "resume", "cache/purge")],
    "changes only the pace of a rollout": [
        f"POST /api/v1/deployments/{{name}}/{name}" for name in ("pause", "resume", "promote")
    ],
    "starts or ends runs, as `job run` does": [
        "POST /api/v1/cron/{name}/trigger",
        "PUT /api/v1/cron/{name}/enable",
        "PUT /api/v1/cron/{name}/disable",
        "POST /api/v1/jobs/{name}/cancel",
    ],
    "belongs to the search for failovers, which has its own network": [
        "POST /api/v1/nodes/{node}/drain",
        "POST /api/v1/nodes/{node}/undrain",
    ],
    "changes only where new replicas go": ["POST /api/v1/nodes/{node}/cordon", "POST /api/v1/nodes/{node}/labels"],
    "is served by a node's own agent": [
        f"POST /api/v1/node/{name}" for name in ("confirm", "drain", "undrain", "labels")
    ],
}


def test_each_route_that_changes_a_deployment_volume_node_or_backup_is_a_step_or_exempt() -> None:
    steps = {find_route(request.method, request.path)[0] for request in COMMANDS.values()}
    exempt = [route for routes in EXEMPT.values() for route in routes]
    assert sorted([*steps, *OF_RESTORE_ALL, *exempt]) == sorted(filter(CHANGING.match, list_routes()))


def test_advice_is_read_in_its_order_without_commands_that_only_show() -> None:
    advice = (
        "zlayer logs shop/db; or: zlayer node rm node-2 --force, and then: zlayer restore --all; zlayer restore, or"
    )
    assert list_advised(advice, "shop/db") == ["node rm node-2 --force", "restore --all", "restore shop/db"]


def test_a_first_advice_that_the_table_lacks_fails() -> None:
    with pytest.raises(UnknownAdviceError, match="zlayer thaw"):
        list_advised("zlayer thaw shop/db, or: zlayer start shop/db", "shop/db")
