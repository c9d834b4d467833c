"""Reads the SQL dumps of other servers as they pass, and the errors that loading them causes. Pure."""

import re
from collections.abc import Iterator

from zlayer.errors import InvalidError

MAX_ROLES = 1000
_MAX_LINE_BYTES = 64 * 1024  # a longer line has rows, and is not read
_NAME = rb"""(?:"(?:[^"\n]|"")+"|'(?:[^'\n]|'')+'|[a-z_][a-z0-9_$]*)"""  # pg_dump quotes all other names
# With this, a function that names a table without its schema fails in a constraint
_EMPTY_SEARCH_PATH = b"SELECT pg_catalog.set_config('search_path', '', false);"
_POSTGRES_LINE = re.compile(
    rb"\n(COPY [^\n]* FROM stdin;(?=\r?\n)|"
    + re.escape(_EMPTY_SEARCH_PATH)
    + rb"|(?:ALTER [^\n]* OWNER TO|GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|SET SESSION AUTHORIZATION"
    rb"|CREATE (?:POLICY|USER MAPPING|SCHEMA)) [^\n]*)"
)
_END_OF_ROWS = re.compile(rb"\n\\\.(?=\r?\n)")
_ROLES = re.compile(rb" (?:TO|FROM|FOR ROLE|MAPPING FOR|AUTHORIZATION|GRANTED BY) (%b(?:, %b)*)" % (_NAME, _NAME))
_RESERVED_ROLE = re.compile(r"pg_.*|public|none")
_QUOTED = rb"`(?:[^`\n]|``)*`"
_MYSQL_LINE = re.compile(
    rb"\n(?:(?P<dropped>(?:CREATE DATABASE|/\*!40000 DROP DATABASE) [^\n]*;|USE (?P<used>%b|\w+);)|ALTER DATABASE %b"
    rb"|(?P<created>(?:CREATE|/\*!5)[\w /*!=]{0,80} DEFINER=)%b(?:@%b)?)" % ((_QUOTED,) * 4)
)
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
)


class Lines:
    """Cuts a stream so that each line that is not too long is in one block, with the line feeds around it."""

    def __init__(self) -> None:
        self._rest = b"\n"

    def feed(self, data: bytes) -> bytes:
        """Return the next block. Its last byte is also the first one of the next block."""
        block = self._rest + data
        end = block.rfind(b"\n")
        if end < 0 or len(block) - end > _MAX_LINE_BYTES:
            end = len(block) - 1
        self._rest = block[end:]
        return block[: end + 1]

    def finish(self) -> bytes:
        """Return the last block, which ends with a line feed."""
        return self._rest if self._rest == b"\n" else self._rest + b"\n"


class PostgresDump:
    """Finds the roles that a dump names, so that they can be created before the server reads the statement."""

    def __init__(self) -> None:
        self._roles: set[str] = set()
        self._is_in_rows = False

    def read(self, block: bytes) -> tuple[bytes, list[str]]:
        """Return what the server gets for a block of `Lines`, and the roles that it names for the first time."""
        roles, pieces, at = [], [], 1
        for found in self._find_statements(block):
            if found[1] == _EMPTY_SEARCH_PATH:
                pieces += [block[at : found.start(1)], b"RESET search_path;"]
                at = found.end(1)
            for role in _find_roles(found[1]):
                if role not in self._roles and len(self._roles) < MAX_ROLES:
                    self._roles.add(role)
                    roles.append(role)
        return b"".join([*pieces, block[at:]]), roles

    def _find_statements(self, block: bytes) -> Iterator[re.Match[bytes]]:
        at = 0
        while found := (_END_OF_ROWS if self._is_in_rows else _POSTGRES_LINE).search(block, at):
            at = found.end()
            if self._is_in_rows or found[1].startswith(b"COPY "):
                self._is_in_rows = not self._is_in_rows
            else:
                yield found


def _find_roles(statement: bytes) -> Iterator[str]:
    for listed in _ROLES.findall(re.split(rb" (?:USING|WITH CHECK) \(", statement)[0]):
        for name in (word.decode(errors="replace") for word in re.findall(_NAME, listed)):
            role = name[1:-1].replace(name[0] * 2, name[0]) if name[0] in "\"'" else name
            if not _RESERVED_ROLE.fullmatch(role) and role.isprintable():
                yield role


class MysqlDump:
    """Removes the name of a dump's database, so that the application's database gets the tables. Its user gets the
    views, triggers and routines, which run only if their owner exists."""

    def __init__(self, user: str) -> None:
        quoted = user.replace("`", "``")
        self._owner = b"CURRENT_USER" if user == "root" else f"`{quoted}`@`%`".encode()
        self._database = b""

    def read(self, block: bytes) -> tuple[bytes, list[str]]:
        """Like `PostgresDump.read`; MySQL needs no account in advance. Raises InvalidError for several databases."""
        return _MYSQL_LINE.sub(self._replace, block)[1:], []

    def _replace(self, found: re.Match[bytes]) -> bytes:
        if found["created"]:
            return b"\n" + found["created"] + self._owner
        if name := (found["used"] or b"").strip(b"`"):
            if self._database not in (b"", name) or name == b"mysql":
                names = b" and ".join(filter(None, (self._database, name))).decode(errors="replace")
                raise InvalidError(
                    "the dump has more than the application's database",
                    why=f"it has {names}",
                    fix="export only that one: mysqldump --routines DATABASE",
                )
            self._database = name
        return b"\n" if found["dropped"] else b"\nALTER DATABASE"


class PsqlErrors:
    """Finds the first error that means a loss in the output of `psql --echo-errors -v VERBOSITY=verbose`."""

    def __init__(self) -> None:
        self.problem = ""
        self._rest = b""
        self._last = ("", "", "")  # line in the dump, SQLSTATE, text

    def feed(self, output: bytes) -> None:
        """Read the next part of psql's standard error."""
        *lines, rest = (self._rest + output).split(b"\n")
        self._rest = rest[:_MAX_LINE_BYTES]
        for line in lines:
            self.problem = self.problem or self._read_line(line[:1000].decode(errors="replace"))

    def _read_line(self, line: str) -> str:
        if found := _SERVER_ERROR.match(line):  # also a notice, which no statement follows
            self._last = (found[1], found[2], found[3])
        elif found := _STATEMENT.match(line):
            number, code, text = self._last
            if not any(start.match(found[1]) and (not codes or code in codes) for start, codes in _HARMLESS):
                return f"line {number}: {text[:300]}"
        elif (found := _CLIENT_ERROR.match(line)) and "restrict" not in line:  # a guard that only a later psql knows
            return f"line {found[1] or found[3]}: {(found[2] or found[4])[:300]}"
        return ""
