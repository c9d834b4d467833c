"""Installs the packages of the folders in which an app's commands run, if no script of the app does."""

from collections.abc import Iterator, Sequence

from zlayer.convert.apps.findings import Processes
from zlayer.convert.apps.folder_commands import INSTALLS, has_packages, list_steps
from zlayer.convert.apps.languages import find_app_folders
from zlayer.convert.apps.node.package_json import FILE, Package
from zlayer.convert.apps.project import Project, check_plain


def list_folder_installs(
    project: Project, package: Package, build: Sequence[str], processes: Processes
) -> Iterator[str]:
    """Yield the steps that come before those of `build`. Raises InvalidError."""
    if project.keeps_guesses or project.is_member:
        return
    folders = {folder for folder, marker in find_app_folders(project.names).items() if marker == FILE}

    def follow(*commands: str) -> list[tuple[str, str]]:
        return [*list_steps(project.with_scripts(package.expand("\n".join(commands))), folders)]

    built = follow(*build, *(f"npm run {name}" for name in ("install", *package.install_hooks)))
    started = follow(*(process.command for process in processes.values()))
    installed = {folder for folder, command in (*built, *started) if INSTALLS.search(command)}
    for folder in sorted({folder for folder, _ in (*built, *started)} - installed - {""}):
        if has_packages(project, folder, FILE):
            continue
        verb = "ci" if f"{folder}/package-lock.json" in project.names else "install"
        steps = [f"cd {check_plain(folder, FILE)}", f"npm {verb} --include=dev --no-audit --no-fund --cache /tmp/npm"]
        is_built = any(folder == other for other, _ in built)
        if not is_built and (script := project.decode(f"{folder}/{FILE}", Package).build_script):
            steps.append(f"npm run {script}")
        yield f"({' && '.join(steps)} && rm -rf /tmp/npm)"
