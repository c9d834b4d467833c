"""Stops an app whose pages would stay blank for lack of a public variable.

The server of such an app answers 200, and only the visitor's browser sees the error.
"""

import posixpath
import re

from zlayer.convert.apps.findings import App
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.variables import is_public
from zlayer.errors import InvalidError

# Statements that throw while their module loads. VALUE stands for the variable, or for a constant with its value
_THROWING = (
    r"^if *\([^)&]*!VALUE\b[^)&]*\) *\{?\s*throw\b",
    r"^(export )?const \w+ *= *createClient(<\w+>)?\(\s*([\w.!]+,\s*)?VALUE!?\s*[,)]",  # Supabase
    r"\bapiKey: *VALUE!?,[\s\S]*^(export )?const \w+ *= *getAuth\(",  # Firebase
)


def check_public_values(project: Project, app: App) -> None:
    """Raises InvalidError."""
    unset = [name for name in app.variables.unset if is_public(app.runtime, name)]
    for name in unset:
        if name not in app.variables.declined and (file := _find_throwing_module(project, name)):
            values = posixpath.join(project.folder, ".env.production")
            names = ", ".join(other for other in unset if other in project.code[file])
            raise InvalidError(
                f"{name} is not set",
                why=f"without it, {posixpath.join(project.folder, file)} fails in the browser, and pages stay blank",
                fix=f"write the values of {names} in {values} as NAME=VALUE; then: zlayer ship --yes",
            )


def _find_throwing_module(project: Project, variable: str) -> str:
    read = rf"(?:import\.meta|process)\.env\.{variable}"
    for file in dict.fromkeys(file for file, _ in project.search(rf"{read}\b")):
        text = project.code[file]
        constants = re.findall(rf"(?m)^(?:export )?const (\w+)(?:: *\w+)? *= *{read}(?:!| as string)?;? *$", text)
        value = f"(?:{'|'.join([read, *constants])})"
        throws = any(re.search(pattern.replace("VALUE", value), text, re.MULTILINE) for pattern in _THROWING)
        if throws and _is_loaded(project, file):
            return file
    return ""


def _is_loaded(project: Project, file: str) -> bool:
    """Templates leave modules that nothing imports."""
    name = posixpath.basename(file.rpartition(".")[0].removesuffix("/index"))
    imports = rf"""(from|import) *["'][^"'\n]*/{re.escape(name)}(\.\w+)?["']"""
    return name in ("main", "src") or bool(project.locate(imports))
