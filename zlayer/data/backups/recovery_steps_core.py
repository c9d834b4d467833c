"""Completes the plan of a recovery by what each restore will do, and lists the backups that stay unused. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath

import msgspec

from zlayer.data.backups.recovery_core import Holdings, Source, stored_part
from zlayer.data.backups.recovery_plan_core import Offer, choose_offers, describe_offer, list_parts, list_written
from zlayer.data.backups.restore_actions_core import RECOVER, DataFacts, plan_restore
from zlayer.data.backups.restore_choice_core import advise_replacing, describe_replaced
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.host_folders import folder_path, is_host_folder
from zlayer.model.storage.missing_data_core import describe_mount, has_more_than, select_mounted
from zlayer.model.storage.recovery_plans import KeptVolume, RecoveryStep
from zlayer.model.storage.volumes import FoundRecord, VolumeKey

KEEPS_FILES = "keeps its files"


def explain_steps(steps: Sequence[RecoveryStep], facts: DataFacts) -> Iterator[RecoveryStep]:
    """Yield one deployment's steps, each with the refusal that its restore will end in. `facts`: before the first."""
    for step in steps:
        spec = facts.holdings[step.service].spec
        if spec is None or step.action not in ("restore", "start"):
            yield step
            continue
        actions = plan_restore(facts, step.service, RECOVER)
        needs_no_backup = step.action == "start" or any(one.source not in ("backup", "none") for one in step.volumes)
        filled = {mount for fill in actions.fills for mount in fill.mounts}
        waiting = facts.waiting
        if actions.refusal is None or needs_no_backup:
            filled.update(key[1] for key in select_mounted(spec, facts.missing - facts.undecided.keys()))
            waiting = waiting - {step.service}
            yield step
        else:
            yield msgspec.structs.replace(step, problem=actions.refusal.summary, fix=actions.refusal.fix)
        missing = {key for key in facts.missing if key[1] not in filled}
        facts = msgspec.structs.replace(facts, missing=missing, waiting=waiting)


def without_occupied(step: RecoveryStep, facts: DataFacts) -> RecoveryStep:
    """Take the volumes that have other files out of a step: no recovery fills them."""
    names = set(map(describe_mount, facts.occupied))
    return msgspec.structs.replace(step, volumes=tuple(volume for volume in step.volumes if volume.name not in names))


def list_kept(facts: DataFacts) -> Iterator[KeptVolume]:
    """Yield the mounts that keep what a recovery has found in them, although a backup has data of them."""
    for key, offer in facts.undecided.items():
        kept = _describe_kept(facts, key, offer, KEEPS_FILES)
        starts = ", ".join(f"zlayer start {name} --yes" for name in kept.services)
        yield msgspec.structs.replace(kept, note=f"{kept.note}. To keep them: {starts}") if starts else kept
    for key, found in sorted(facts.found.items()):
        earlier = choose_offers(_select_before(one, found.at) for one in facts.holdings.values()).get(key[1])
        if earlier is not None and earlier.may_have(key) and (found.has_files or _has_files(earlier, key, found)):
            yield _describe_kept(facts, key, earlier, KEEPS_FILES if found.has_files else "stays empty")


def separate_shared(
    step: RecoveryStep, facts: DataFacts, filled: Mapping[VolumeKey, str]
) -> tuple[RecoveryStep, Sequence[KeptVolume]]:
    """Take those bind mounts out of a step that are in a folder of an earlier step: they will have files by then.
    `filled`: the bind mounts of earlier steps, each with its DEPLOYMENT/SERVICE."""
    kept: dict[str, KeptVolume] = {}
    for key in list_restored_folders(step, facts):
        path = PurePosixPath(folder_path(key))
        makers = [name for other, name in filled.items() if path.is_relative_to(folder_path(other))]
        if makers and key not in filled and key[1] in facts.offers:
            state = f"gets its files with {makers[0]}"
            kept[describe_mount(key)] = _describe_kept(facts, key, facts.offers[key[1]], state)
    volumes = tuple(volume for volume in step.volumes if volume.name not in kept)
    return msgspec.structs.replace(step, volumes=volumes), list(kept.values())


def list_restored_folders(step: RecoveryStep, facts: DataFacts) -> Sequence[VolumeKey]:
    """Return the bind mounts that the step fills from a backup."""
    names = {volume.name for volume in step.volumes if volume.source == "backup"}
    return sorted(key for key in facts.missing if is_host_folder(key) and describe_mount(key) in names)


def _select_before(holdings: Holdings, recovered_at: float) -> Holdings:
    """Return the backups from before the last recovery. Later ones have the files that it has found."""
    lineage = holdings.lineage

    def is_earlier(source: Source) -> bool:
        began_at = source.made_at if isinstance(source, DataBackup) else source.span.since
        stored = stored_part(source)
        is_of_ancestor = stored.stamp is not None and lineage.depth_of(stored) < len(lineage.writers) - 1
        return began_at < recovered_at or is_of_ancestor

    leftovers = [backup for backup in holdings.leftovers if is_earlier(backup)]
    return msgspec.structs.replace(holdings.only(filter(is_earlier, holdings.sources)), leftovers=leftovers)


def _has_files(offer: Offer, key: VolumeKey, found: FoundRecord) -> bool:
    name = list_written(offer.spec).get(key[1])
    parts = (part for part in list_parts(offer.source) if part.volume == (name, *key[2:]))
    return any(has_more_than(part.read_bytes, found.placeholder_bytes) for part in parts)


def _describe_kept(facts: DataFacts, key: VolumeKey, offer: Offer, state: str) -> KeptVolume:
    deployment = facts.deployment
    specs = (holdings.spec for holdings in facts.holdings.values() if holdings.spec is not None)
    users = (spec.name for spec in specs if spec.rtype == "service" and select_mounted(spec, [key]))
    return KeptVolume(
        name=describe_mount(key),
        state=state,
        origin=describe_offer(deployment, offer),
        command=advise_replacing(deployment, key, offer),
        note=describe_replaced(key),
        services=tuple(f"{deployment}/{name}" for name in users),
    )
