"""An app's package.json."""

import re
from typing import Any

import msgspec

from zlayer.convert.apps.project import Project, find

FILE = "package.json"


class Package(msgspec.Struct, rename="camel"):
    """The fields that decide how an app is built and started."""

    name: Any = ""
    main: Any = ""
    homepage: str = ""
    scripts: dict[str, Any] = {}
    dependencies: dict[str, str] = {}
    dev_dependencies: dict[str, str] = {}
    engines: dict[str, str] | list[str] = {}
    package_manager: str = ""
    dev_engines: Any = None
    workspaces: Any = None

    @property
    def versions(self) -> dict[str, str]:
        """The range of each package that the file names."""
        return self.dependencies | self.dev_dependencies

    @property
    def build_script(self) -> str:
        """The name of the script that builds the app, or nothing."""
        return next((name for name in ("heroku-postbuild", "build") if name in self.scripts), "")

    @property
    def start_scripts(self) -> dict[str, str]:
        """The scripts that may start the app, by name, the best first."""
        return {name: str(self.scripts[name]) for name in ("start:prod", "start") if name in self.scripts}

    @property
    def install_hooks(self) -> list[str]:
        """The scripts that run after an installation."""
        return [name for name in ("postinstall", "prepare") if name in self.scripts]

    def find_major(self, name: str) -> int | None:
        """Return the major version that the file names for a package; None: it names none, as with `latest`."""
        major = find(r"^[\^~=v ]*(\d{1,4})\b", self.versions.get(name, ""))
        return int(major) if major else None

    def find_manager(self) -> tuple[str, str]:
        """Return the name and the version of the package manager that the file demands, or nothing."""
        name, _, version = self.package_manager.partition("+")[0].partition("@")
        wished = self.dev_engines.get("packageManager") if isinstance(self.dev_engines, dict) else None
        wished = wished[0] if isinstance(wished, list) and wished else wished
        if name or not isinstance(wished, dict):
            return name, version.lstrip("^~")
        return str(wished.get("name", "")), find(r"(\d+(?:\.\d+){0,2})", str(wished.get("version", "")))

    def find_engine(self, name: str) -> str:
        """Return the range of a program's versions, or nothing."""
        return self.engines.get(name, "") if isinstance(self.engines, dict) else ""

    def expand(self, command: str) -> str:
        """Return a command and the scripts that it runs, each on a line."""
        lines, left = [command], dict(self.scripts)
        for line in lines:  # the loop appends
            names = re.findall(r"\b(?:npm|yarn|pnpm|bun)[ :](?:run )?([\w:.-]+)", line)
            names += re.findall(r"[\w:.-]+", find(r"(?:run-[sp]|npm-run-all) (.*)", line))
            called = (hook + name for name in names for hook in ("pre", "", "post"))
            lines += [str(left.pop(name))[:4000] for name in called if name in left]
        return "\n".join(lines)


def is_workspace(project: Project) -> bool:
    """Return whether the project installs the packages in its folders together. Raises InvalidError."""
    is_declared = (
        re.search(r"(?m)^packages:", project.read("pnpm-workspace.yaml")) or project.decode(FILE, Package).workspaces
    )
    return bool(is_declared and project.root.match(r"/package\.json$"))


def list_local_packages(project: Project, package: Package) -> dict[str, Package]:
    """Return the packages of the workspace that a member needs, by folder, each after those that it needs itself."""
    files = project.root.match(r"/package\.json$") if project.is_member else []
    members = ((file.removesuffix(f"/{FILE}"), project.root.decode(file, Package)) for file in files)
    unvisited = {str(member.name): (folder, member) for folder, member in members if folder != project.folder}
    ordered: dict[str, Package] = {}

    def visit(user: Package) -> None:
        for name in user.versions:
            if name in unvisited:
                folder, member = unvisited.pop(name)
                visit(member)
                ordered[folder] = member

    visit(package)
    return ordered
