"""Decides which errors of loading a PostgreSQL dump mean a loss, and what the user can do about them. Pure."""

import re
from collections.abc import Collection

from zlayer.node.agent.data.dumps_core import find_extension_obstacle
from zlayer.node.agent.data.foreign_sql_core import EXTENSION

_MAX_LINE_BYTES = 1000
_MAX_EXTENSIONS = 20
_SERVER_ERROR = re.compile(r"psql:[^ ]*:(\d+): \S+: +([0-9A-Z]{5}): (.*)")
_STATEMENT = re.compile(r"psql:[^ ]*:\d+: STATEMENT: +(.*)")
_CLIENT_ERROR = re.compile(r"psql:[^ ]*:(\d+): (?:error: )?(invalid command .*)|psql:[^ ]*:(\d+): error: (.*)")
# The start of a statement, and the SQLSTATEs that mean no loss in a new server; empty: all
_HARMLESS = (
    (re.compile(r"DROP |ALTER ROLE |GRANT (?!.* ON )", re.IGNORECASE), ()),
    (re.compile(r"ALTER .* DROP ", re.IGNORECASE), ("42P01", "42704", "3F000")),  # `--clean` without `--if-exists`
    (re.compile(r"SELECT pg_catalog\.lo_unlink"), ("42704",)),
    (re.compile(r"CREATE (ROLE|SCHEMA|DATABASE|EXTENSION) ", re.IGNORECASE), ("42710", "42P06", "42P04")),
    (re.compile(r"SET "), ("42704",)),  # a setting of a later version
    (re.compile(r"SET default_tablespace "), ("22023",)),
    # The functions of an extension differ between its versions
    (re.compile(r"(GRANT|REVOKE) .* ON (FUNCTION|PROCEDURE) "), ("42883",)),
    # The former owner is no superuser here, so the application's user stays the owner
    (re.compile(r"ALTER (EVENT TRIGGER|FOREIGN DATA WRAPPER) .* OWNER TO "), ("42501",)),
)
_UNAVAILABLE = ("0A000", "58P01")  # for an extension; the second before PostgreSQL 15
_UNDEFINED = ("3F000", "42704", "42P01", "42883")  # schema, type, table, function
_OBJECT = re.compile(r"[^(';]{0,120}")  # a statement up to its first value, which may be a password


class PsqlErrors:
    """Finds the first error that means a loss in the output of `psql --echo-errors -v VERBOSITY=verbose`."""

    def __init__(self, *, has_lines: bool = True) -> None:
        """`has_lines`: the user's file is the SQL that psql reads."""
        self.problem = ""
        self.missing_extensions: list[str] = []
        self._has_lines = has_lines
        self._advice = "export the database again by `pg_dump --format=custom`"
        self._rest = b""
        self._last = ("", "", "")  # line in the dump, SQLSTATE, text

    def feed(self, output: bytes) -> None:
        """Read the next part of psql's standard error."""
        *lines, rest = (self._rest + output).split(b"\n")
        self._rest = rest[:_MAX_LINE_BYTES]
        for line in lines:
            self._read_line(line[:_MAX_LINE_BYTES].decode(errors="replace"))

    def advise(self, extensions: Collection[str]) -> str:
        """Return what to do about `problem`. `extensions`: those that the dump creates."""
        if missing := self.missing_extensions:
            options = " ".join(f"--exclude-extension={name}" for name in missing)
            return (
                f"deploy an image that has {', '.join(missing)}. Or leave out what the app does not use, with pg_dump "
                f"17 or later: `pg_dump {options}`"
            )
        if obstacle := find_extension_obstacle(extensions):
            return f"{obstacle}: follow the extension's own steps for a restore, with `zlayer db shell` as psql"
        return self._advice

    def _read_line(self, line: str) -> None:
        if found := _SERVER_ERROR.match(line):  # also a notice, which no statement follows
            self._last = (found[1], found[2], found[3])
        elif found := _STATEMENT.match(line):
            self._read_failed_statement(found[1])
        elif (found := _CLIENT_ERROR.match(line)) and "restrict" not in line:  # a guard that only a later psql knows
            self.problem = self.problem or self._describe(found[1] or found[3], found[2] or found[4])

    def _read_failed_statement(self, statement: str) -> None:
        number, code, text = self._last
        if any(start.match(statement) and (not codes or code in codes) for start, codes in _HARMLESS):
            return
        extension = EXTENSION.match(statement) if code in _UNAVAILABLE else None
        if extension and len(self.missing_extensions) < _MAX_EXTENSIONS:
            self.missing_extensions.append(extension[1])
        if not self.problem:
            self.problem = f"{self._describe(number, text)}, in `{_OBJECT.findall(statement)[0].strip()}`"
            self._advice = _advise_on(statement, code)

    def _describe(self, number: str, text: str) -> str:
        return f"line {number}: {text[:300]}" if self._has_lines else text[:300]


def _advise_on(statement: str, code: str) -> str:
    if statement.startswith("CREATE DATABASE "):
        return "export only the application's database, by pg_dump without --create"
    if statement.startswith(("GRANT ", "REVOKE ", "ALTER DEFAULT PRIVILEGES ")):
        return "deploy the former server's version of PostgreSQL, or leave out all grants: `pg_dump --no-privileges`"
    if statement.startswith("SECURITY LABEL "):
        return "deploy an image with the label's provider, or leave out the labels: `pg_dump --no-security-labels`"
    if code in _UNDEFINED:
        return (
            "export the whole database, without --schema, --table or --data-only. If the app does not use this object, "
            "leave it out by pg_dump's --exclude-table or --exclude-schema"
        )
    return "correct this object on the former server and export again, or deploy that server's version of PostgreSQL"
