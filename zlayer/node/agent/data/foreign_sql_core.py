"""Reads the SQL dumps of other servers as they pass. Pure."""

import re
from collections.abc import Iterator

from zlayer.errors import InvalidError
from zlayer.node.agent.data.dumps_core import NOT_DUMPED

MAX_ROLES = 1000
_MAX_LINE_BYTES = 64 * 1024  # a longer line has rows, and is not read
_NAME = rb"""(?:"(?:[^"\n]|"")+"|'(?:[^'\n]|'')+'|[a-z_][a-z0-9_$]*)"""  # pg_dump quotes all other names
# With this, a function that names a table without its schema fails in a constraint
_EMPTY_SEARCH_PATH = b"SELECT pg_catalog.set_config('search_path', '', false);"
_POSTGRES_LINE = re.compile(
    rb"\n(COPY [^\n]* FROM stdin;(?=\r?\n)|"
    + re.escape(_EMPTY_SEARCH_PATH)
    + rb"|(?:ALTER [^\n]* OWNER TO|GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|SET SESSION AUTHORIZATION"
    rb"|CREATE (?:POLICY|USER MAPPING|SCHEMA|EXTENSION)|(?i:CREATE (?:ROLE|USER))) [^\n]*)"
)
_END_OF_ROWS = re.compile(rb"\n\\\.(?=\r?\n)")
_ROLES = re.compile(rb" (?:TO|FROM|FOR ROLE|MAPPING FOR|AUTHORIZATION|GRANTED BY) (%b(?:, %b)*)" % (_NAME, _NAME))
_DEFINED_ROLE = re.compile(rb"(?i:CREATE (?:ROLE|USER)) (%b)" % _NAME)
EXTENSION = re.compile(r'CREATE EXTENSION (?:IF NOT EXISTS )?"?([\w-]+)', re.IGNORECASE)
_RESERVED_ROLE = re.compile(r"pg_.*|public|none")
_QUOTED = rb"`(?:[^`\n]|``)*`"
_MYSQL_LINE = re.compile(
    rb"\n(?:(?P<dropped>(?:CREATE DATABASE|/\*!40000 DROP DATABASE) [^\n]*;|USE (?P<used>%b|\w+);)|ALTER DATABASE %b"
    rb"|(?P<created>(?:CREATE|/\*!5)[\w /*!=]{0,80} DEFINER=)%b(?:@%b)?)" % ((_QUOTED,) * 4)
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
        self.defined_roles: set[str] = set()  # the dump creates these itself
        self.extensions: set[str] = set()  # only those for which a dump is not enough
        self._roles: set[str] = set()
        self._is_in_rows = False

    def read(self, block: bytes) -> tuple[bytes, list[str]]:
        """Return what the server gets for a block of `Lines`, and the roles that it names for the first time."""
        roles, pieces, at = [], [], 1
        for found in self._find_statements(block):
            if found[1] == _EMPTY_SEARCH_PATH:
                pieces += [block[at : found.start(1)], b"RESET search_path;"]
                at = found.end(1)
            elif (defined := _DEFINED_ROLE.match(found[1])) and len(self.defined_roles) < MAX_ROLES:
                self.defined_roles.add(_unquote(defined[1]))
            elif (extension := EXTENSION.match(found[1].decode(errors="replace"))) and extension[1] in NOT_DUMPED:
                self.extensions.add(extension[1])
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
        for role in map(_unquote, re.findall(_NAME, listed)):
            if not _RESERVED_ROLE.fullmatch(role) and role.isprintable():
                yield role


def _unquote(word: bytes) -> str:
    name = word.decode(errors="replace")
    return name[1:-1].replace(name[0] * 2, name[0]) if name[0] in "\"'" else name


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
