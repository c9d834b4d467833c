"""An app's package.json."""

import re
from typing import Any

import msgspec

from zlayer.convert.apps.project import find

FILE = "package.json"


class Package(msgspec.Struct, rename="camel"):
    """The fields that decide how an app is built and started."""

    main: Any = ""
    homepage: str = ""
    scripts: dict[str, Any] = {}
    dependencies: dict[str, str] = {}
    dev_dependencies: dict[str, str] = {}
    engines: dict[str, str] | list[str] = {}
    package_manager: str = ""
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
