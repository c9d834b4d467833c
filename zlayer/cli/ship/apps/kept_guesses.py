"""A deployment keeps the guesses of the release that has made it, also when a fresh checkout is shipped to it."""

from collections.abc import Callable, Iterator, Sequence

from zlayer.cli.ship.deployed import Deployed
from zlayer.convert.apps.findings import RELEASE
from zlayer.convert.apps.layout import find_layout, read_single
from zlayer.convert.apps.plan import Plan, plan_apps
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.values import Values
from zlayer.errors import InvalidError, SpecError
from zlayer.model.editions import INTRODUCED_IN

GUESSES = INTRODUCED_IN["Origins.guesses"]


def keeps_guesses(deployed: Deployed) -> bool:
    """Return whether the guesses of 0.6.0 apply. They also do in a cluster that cannot record the newer ones, because
    the next checkout would return to them."""
    view = deployed.view
    if view.spec:
        return view.origins is None or view.origins.guesses < GUESSES
    return 0 < view.edition < GUESSES


def record_guesses(project: Project) -> int:
    """Return the value for `Source.guesses`."""
    return 0 if project.keeps_guesses else GUESSES


def describe_kept(
    project: Project, marker: str, plan: Plan, read_values: Callable[[str], Values], *, is_single: bool
) -> Iterator[str]:
    """Yield a line for each choice in which a new deployment would differ from the plan. Asks no question."""
    if not project.keeps_guesses:
        return
    has_own_database = any(planned.app.variables.replaced_databases for planned in plan.apps)

    def read_unasked(folder: str) -> Values:
        return read_values(folder)._replace(may_copy=lambda _: False, may_connect=lambda _: has_own_database)

    def choose_as_planned(_what: str, folders: Sequence[str]) -> str:
        return next((one.project.folder for one in plan.apps if one.project.folder in folders), folders[0])

    new = Project([*project.names], project.read_start, project.find_year)
    try:
        layout = read_single(new, marker) if is_single else find_layout(new, marker, choose_as_planned)
        of_new = _list_choices(plan_apps(layout, read_unasked))
    except (InvalidError, SpecError):  # a first ship would stop, but this deployment exists
        return
    differing = {what: kept for what, kept in _list_choices(plan).items() if of_new.get(what, kept) != kept}
    for what, kept in differing.items():
        yield f"kept      {what}: {kept or 'none'}. A new deployment would get: {of_new[what] or 'none'}"
    if differing:
        yield "          These are the choices of an earlier release. To change one, edit and commit the written files"


def _list_choices(plan: Plan) -> dict[str, str]:
    services = [name for planned in plan.apps for name in planned.services.values()]
    choices = {"the services": ", ".join([*services, *plan.databases])}
    for planned in plan.apps:
        app, place = planned.app, f" of {planned.project.folder}/" if planned.project.folder else ""
        release = app.runtime.processes.get(RELEASE)
        choices[f"the base image{place}"] = app.runtime.recipe.base
        choices[f"the release step{place}"] = ""
        if release is not None:
            choices[f"the release step{place}"] = release.origin if release is app.runtime.push else release.command
        choices[f"the volumes{place}"] = ", ".join(app.storage.volumes)
        choices[f"the public paths{place}"] = ", ".join(path or "/" for path in planned.paths)
        choices[f"the addresses{place}"] = ", ".join(f"{name}={value}" for name, value in planned.addresses.items())
    return choices
