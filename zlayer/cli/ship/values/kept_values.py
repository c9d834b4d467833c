"""Finds out which of the server's values a sender takes back, and which of its files are only copied examples."""

import contextlib
import re
from collections.abc import Callable, Collection
from pathlib import Path

import msgspec

from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.repository import name_checkout
from zlayer.cli.ship.values.environment_files import read_values_text
from zlayer.cli.ship.values.values_core import Giver, decide_values, list_givers
from zlayer.convert.value_origins import ValueOrigins
from zlayer.convert.value_sources import SHELL, Absent
from zlayer.model.origins import Origins

EXAMPLE = re.compile(r"(?:^|[._-])(?:example|sample|template|dist|defaults?)(?:\.|$)")


def choose_removed(
    values: ValueOrigins, deployed: Deployed, folder: Path, dialog: Dialog, name_file: Callable[[str], str]
) -> list[Absent]:
    """Ask and print what the absent secrets need, and return those that the app loses."""
    if deployed.origins is None or not values.absent:
        return []
    sender = Giver(name_checkout(folder), deployed.view.caller, dialog.can_ask)
    actions = decide_values(values, deployed.origins, deployed.services, sender, deployed.view.rotated)
    removed, asked = ([one for one in actions if actions[one] == action] for action in ("remove", "ask"))

    def name(secrets: list[Absent]) -> str:
        names = (f"{one.variable} ({SHELL if one.source == SHELL else name_file(one.source)})" for one in secrets)
        return ", ".join(dict.fromkeys(names))

    if asked and dialog.agrees(f"You have no value for {name(asked)}. Remove the server's?"):
        removed += asked
    elif emptied := [one for one in asked if not one.is_deleted]:
        dialog.say(f"warning: you have emptied {name(emptied)}; --yes removes the server's value")
    if removed:
        dialog.say(f"removes   the server's value of {name(removed)}")
    return removed


def find_example(file: Path) -> str:
    """Return the name of the example beside a file with variables of which that is a copy; empty: there is none."""
    with contextlib.suppress(OSError):
        words = read_values_text(str(file)).split()
        for other in sorted(file.parent.iterdir()) if words else ():
            is_related = other != file and ("env" in other.name or file.stem in other.name)
            if (
                is_related
                and EXAMPLE.search(other.name)
                and other.is_file()
                and read_values_text(str(other)).split() == words
            ):
                return other.name
    return ""


def record_givers(source: Source, deployed: Deployed, changed: Collection[str]) -> dict[str, tuple[str, ...]]:
    """Return `Origins.givers`. An example gives no secrets, so a project that runs with one gets its later changes."""
    values = source.values or ValueOrigins()
    examples = {file for file in values.origins.files if find_example(source.folder / source.name_own_file(file))}
    values = msgspec.structs.replace(values, given=tuple(one for one in values.given if one[0] not in examples))
    sender = Giver(name_checkout(source.folder), deployed.view.caller)
    return list_givers(values, deployed.origins or Origins(), sender, changed)
