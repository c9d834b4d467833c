"""Expands the short forms of one deployment, in their order: databases, references, `release`."""

from typing import Literal, TypeAlias

import msgspec

from zlayer.config import SpecLimits
from zlayer.spec.document import Mapping, Scalar
from zlayer.spec.expand.databases import engine_of, expand_database
from zlayer.spec.expand.nodes import child, maps_of, text_of, with_entries
from zlayer.spec.expand.references import References
from zlayer.spec.expand.release import expand_releases
from zlayer.spec.mistakes import Report
from zlayer.spec.scalar_shapes import DEPLOYMENT_NAME
from zlayer.spec.scalars import ScalarError
from zlayer.spec.shapes import Flag
from zlayer.spec.tables import Field

# "evident": only `$R:`, and the URLs and hosts of the file's services
Expansion: TypeAlias = Literal["all", "evident", "none"]

_VALUES_OF_SHORT_FORM = 50  # about as many values as a database line or `release` adds

EXPAND_FIELD = Field(
    "expand",
    Flag(),
    "Replace `$R:NAME`, `${R:NAME}`, `${URL:SERVICE}` and `${HOST:SERVICE}` in `env` and in the content of `files`. "
    "With `false`, containers get these texts as they are. The secret of `$R:NAME` is DEPLOYMENT/NAME, with `app_` in "
    "front if the deployment's name starts with a digit.",
    default_text="`true` in a file with `environments`, `release` or a database such as `postgres`. "
    "Other files get the same, except that a text which names no service, such as `${HOST:localhost}`, stays",
    is_short_form=True,
)


class Expanded(msgspec.Struct, frozen=True):
    """A file without short forms. Their keys are still there, so that their values are checked like all others."""

    root: Mapping
    generated: tuple[str, ...] = ()  # the secrets that `$R:` names
    release_jobs: dict[str, str] = {}  # → their services


def choose_expansion(root: Mapping, report: Report) -> Expansion:
    """Return which texts are references."""
    services = maps_of(root, "services").values()
    has_short_form = "environments" in root.entries or any(map(_has_short_form, services))
    written = child(root, "expand")
    if isinstance(written, Scalar) and written.value is False:
        if has_short_form:
            text = "found false, but databases, release and environments need it"
            report.error(written.index, ("expand",), text, "remove it; a second $ keeps a text as it is: $${HOST:name}")
        return "all" if has_short_form else "none"
    return "all" if has_short_form or written is not None else "evident"


def check_expanded_size(root: Mapping, environments: int, limits: SpecLimits, report: Report) -> bool:
    """Report a file that exceeds the limits once it is expanded for each environment. Return whether it does not."""
    files = (root, *maps_of(root, "environments").values())
    short_forms = sum(_has_short_form(service) for file in files for service in maps_of(file, "services").values())
    values, copies = root.size + short_forms * _VALUES_OF_SHORT_FORM, 1 + environments
    is_large = values * copies > limits.max_nodes or root.chars * copies > limits.max_alias_chars + limits.max_bytes
    if is_large and (short_forms or environments):
        text = "the file is too large with its environments, databases and `release` written out"
        report.error(root.index, (), text, "split it into several deployments")
        return False
    return True


def _has_short_form(service: Mapping) -> bool:
    return bool(engine_of(service)) or "release" in service.entries


def _valid_name(root: Mapping) -> str:
    """Return the deployment's name, or a substitute: a wrong name is one mistake, not one for each generated secret."""
    try:
        return str(DEPLOYMENT_NAME.parse(text_of(root, "deployment")))
    except ScalarError:
        return "unnamed"


def expand_file(root: Mapping, app: str, report: Report, expansion: Expansion) -> Expanded:
    """Return the file with its short forms expanded. `app`: the `deployment` of production."""
    services = child(root, "services")
    if not isinstance(services, Mapping) or expansion == "none":
        return Expanded(root)
    databases = {name: expand_database(name, service, app, report) for name, service in maps_of(services).items()}
    services = with_entries(services, databases, services.index)
    references = References(_valid_name(root), services, report, is_strict=expansion == "all")
    expanded = {name: references.expand(name, service) for name, service in databases.items()}
    services, jobs = expand_releases(with_entries(services, expanded, services.index), report)
    return Expanded(with_entries(root, {"services": services}, root.index), tuple(sorted(references.generated)), jobs)
