"""Corrections of the files that `zlayer ship` has written, after which it ships again."""

from collections.abc import Mapping, Sequence
from pathlib import Path

from zlayer.base.files import write_atomically
from zlayer.cli.ship.apps.folder import FIRST_WORDS
from zlayer.cli.ship.deployment_file import CorrectedError, Source, read_text
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.looks import edits_core
from zlayer.model.deployment import WRITTEN_DOCKERFILE, Deployment
from zlayer.model.storage.data_files import FilesAtRisk, format_volume


def correct(texts: Mapping[Path, str], dialog: Dialog, what: str) -> CorrectedError:
    """Write the files, with the line ends that they had. Return the exception to raise. Raises OSError."""
    for path, text in texts.items():
        newline = "\r\n" if b"\r\n" in path.read_bytes() else "\n"
        write_atomically(path.resolve(), text.replace("\n", newline).encode(), mode=path.stat().st_mode & 0o777)
    dialog.say(f"changed   {' and '.join(path.name for path in texts)}: {what}")
    dialog.say("          Commit that: a ship from a checkout without it would undo the change.")
    return CorrectedError()


def plan_keeping(source: Source, risks: Sequence[FilesAtRisk]) -> dict[Path, str]:
    """Return the new texts of the files with which the next revision keeps this data; empty: the user has to help."""
    remedies = [remedy for risk in risks for remedy in risk.remedies]
    if any(risk.is_removed for risk in risks) or any(remedy.manual_step for remedy in remedies):
        return {}
    text = source.text.replace("\r\n", "\n")
    for risk in risks:
        text = edits_core.add_volumes(text, risk.service, list(dict.fromkeys(map(format_volume, risk.remedies))))
    spec = source.parse_text(text).deployment
    if spec is None or not all(_has_own_volumes(spec, risk) for risk in risks):
        return {}
    steps = [remedy.build_step for remedy in remedies if remedy.build_step]
    if not steps:
        return {source.path: text}
    builds = [spec.services[risk.service].image.build for risk in risks if any(one.build_step for one in risk.remedies)]
    paths = {source.folder / build.context / (build.file or "") for build in builds if build is not None}
    if None in builds or len(paths) != 1 or (path := paths.pop()).name != WRITTEN_DOCKERFILE or not path.is_file():
        return {}
    dockerfile = read_text(path).replace("\r\n", "\n")
    return (
        {source.path: text, path: edits_core.append_build_steps(dockerfile, steps)} if FIRST_WORDS in dockerfile else {}
    )


def describe_keeping(risks: Sequence[FilesAtRisk]) -> str:
    """Return what the result of `plan_keeping` does."""
    kept = (f"{remedy.files.path} in the volume {remedy.volume}" for risk in risks for remedy in risk.remedies)
    return f"keeps {', '.join(kept)}"


def offer_to_keep(source: Source, risks: Sequence[FilesAtRisk], dialog: Dialog) -> None:
    """Ask a user at a terminal whether to keep the data. Raises CorrectedError if the files were changed for it."""
    is_written = source.is_guessed and source.made_from is None and not source.files
    texts = plan_keeping(source, risks) if dialog.can_ask and is_written else {}
    if texts and dialog.agrees(f"Keep the files, and change {' and '.join(path.name for path in texts)} for that?"):
        raise correct(texts, dialog, describe_keeping(risks))


def _has_own_volumes(spec: Deployment, risk: FilesAtRisk) -> bool:
    """An environment may override the edited lines, and an alias may repeat them."""
    added = {remedy.volume for remedy in risk.remedies}
    mounts = {
        (name, one.name) for name, service in spec.services.items() for one in service.volumes if one.name in added
    }
    return mounts == {(risk.service, volume) for volume in added}
