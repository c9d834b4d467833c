"""The shell function that dumps MySQL and MariaDB without changing a value. Pure.

mysqldump prints six digits of a FLOAT, and converts all text to one character set. Its output also lacks the mode
that accepts invalid dates. So it prints only the definitions and the server's own tables. The client prints all other
rows, in one transaction, by statements that the server composes from its catalog.

Functions such as CONCAT and HEX return NULL for more than `max_allowed_packet`. So each piece of a row is a column of
the result, the client prints binary pieces as hexadecimal, and the tabs between the columns are deleted. An empty
binary piece is printed as `0x`, which is deleted too.
"""

MAX_PACKET = 1 << 30  # the largest value that MySQL and MariaDB allow; a dump doubles the size of binary values
STATEMENT_BYTES = 400_000  # an INSERT ends with the row that exceeds this size
VALUE_BYTES = 24  # counts for each value, besides the length of texts and binary values

_OWN_SCHEMAS = "'mysql', 'sys'"
# These engines store no rows, but show those of other tables or servers
_FOREIGN_ENGINES = "'MRG_MyISAM', 'MRG_MYISAM', 'FEDERATED', 'CONNECT', 'OQGRAPH', 'SPIDER', 'SPHINX'"
_SETTINGS = """\
set sql_mode = '', time_zone = '+00:00', group_concat_max_len = 1 << 30, sql_select_limit = 18446744073709551615,
  sql_big_selects = 1, net_write_timeout = 86400, wait_timeout = 86400
  /*!50708 , max_execution_time = 0 */ /*M!100100 , max_statement_time = 0 */;"""

# The pieces of one value. {c} stands for the column, and {charset} for its character set
_COUNTED = "if(@size := @size + coalesce(length({c}), 0), '', '')"
_TEXT = "convert({c} using utf8mb4)"
_QUOTED = rf"replace(replace(replace(quote({_TEXT}), '\t', '\\t'), '\r', '\\r'), '\n', '\\n')"
_IS_SHORT = "length({c}) < @@max_allowed_packet / 8"  # also after its conversion and escapes
_SURVIVES = f"cast(convert({_TEXT} using {{charset}}) as binary) = cast({{c}} as binary)"
_FLOAT = "if({c} = 0 and atan2({c}, -1) < 0, '-0e0*', ''), {c} * 1e0"  # the literal -0 would be an integer
# MariaDB's client prints a binary NULL as `0x`. MySQL's prints NULL, and that repetition is deleted
_BINARY = f"if({{c}} is null, 'NULL', if(length({{c}}) = 0, '''''', '')), {{c}}, {_COUNTED}"


def _write_text(is_readable: str) -> str:
    """Return the pieces of a text, which is hexadecimal unless the condition holds. The explicit collation makes the
    second piece binary, and converts nothing."""
    choose = f"if({{c}} is null or {is_readable},"
    return f"{choose} {_QUOTED}, '_{{charset}} '), {choose} x'' collate 'binary', {{c}}), {_COUNTED}"


def _literal(text: str) -> str:
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def _identifier(column: str) -> str:
    return f"concat('`', replace(convert({column} using utf8mb4), '`', '``'), '`')"


_PIECES = f"""replace(replace(case
  when data_type regexp '^((tiny|small|medium|big)?int|decimal|year)$' then '{{c}}'
  when data_type = 'bit' then 'cast({{c}} as unsigned)'
  when data_type in ('float', 'double') then {_literal(_FLOAT)}
  when data_type regexp 'binary|blob|vector|geom|point|linestring|polygon' then {_literal(_BINARY)}
  when data_type = 'json' or character_set_name = 'utf8mb4' then {_literal(_write_text(_IS_SHORT))}
  when character_set_name is not null then {_literal(_write_text(f"{_IS_SHORT} and {_SURVIVES}"))}
  else {_literal(f"quote({_TEXT})")} end,
  '{{charset}}', convert(coalesce(character_set_name, 'utf8mb4') using utf8mb4)),
  '{{c}}', {_identifier("column_name")})"""
_TABLE = f"concat(if(database() is null, concat({_identifier('table_schema')}, '.'), ''), {_identifier('table_name')})"
_KEY = "cast(table_schema as binary), cast(table_name as binary)"  # the catalog ignores the case of names
_IS_DUMPED = f"""table_schema not in ({_OWN_SCHEMAS}, 'information_schema', 'performance_schema', 'ndbinfo')
  and (database() is null or cast(table_schema as binary) = cast(database() as binary))"""
# A tab in a name passes as the character 26, which QUOTE has escaped in all values
_INSERT = f"""quote(replace(concat('INSERT INTO ', min({_TABLE}), ' (',
  group_concat({_identifier("column_name")} order by ordinal_position), ') VALUES\\n '),
  '\\t', char(26 using utf8mb4)))"""
# Prints the statements that print the rows. @size is that of the open INSERT; -1: there is none. A sequence ignores
# transactions, so it is read after the rows that have its numbers.
_PLAN = f"""{_SETTINGS}
select concat(
  'set @size = -1, @insert = ', {_INSERT}, ';\\n',
  'select case when @size < 0 then @insert when @size > {STATEMENT_BYTES} then concat('';\\\\n'', @insert) else '','' end, ',
  'if(@size := if(@size between 0 and {STATEMENT_BYTES}, @size, 0) + ', count(*) * {VALUE_BYTES}, ', ''('', ''(''), ',
  group_concat({_PIECES} order by ordinal_position separator ', '','', '), ', '')'' from ', min({_TABLE}), ';\\n',
  'select '';'' from dual where @size >= 0;')
from information_schema.columns
where {_IS_DUMPED} and extra not regexp 'VIRTUAL|STORED|PERSISTENT' and ({_KEY}) in (
  select {_KEY} from information_schema.tables
  where {_IS_DUMPED} and table_type in ('BASE TABLE', 'SYSTEM VERSIONED') and engine not in ({_FOREIGN_ENGINES}))
group by {_KEY} order by {_KEY};
select concat('select ', quote(concat('DO SETVAL(', {_TABLE}, ', ')), ', next_not_cached_value, '', 0);'' from ', {_TABLE}, ';')
from information_schema.tables where {_IS_DUMPED} and table_type = 'SEQUENCE' order by {_KEY};"""  # noqa: S608, E501
_BEFORE_ROWS = """\
SET @zl_charset = @@character_set_client, @zl_collation = @@collation_connection, @zl_zone = @@time_zone,
  @zl_mode = @@sql_mode, @zl_keys = @@foreign_key_checks;
SET character_set_client = utf8mb4, collation_connection = utf8mb4_general_ci, time_zone = '+00:00',
  sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES', foreign_key_checks = 0;"""
_AFTER_ROWS = """\
SET character_set_client = @zl_charset, collation_connection = @zl_collation, time_zone = @zl_zone,
  sql_mode = @zl_mode, foreign_key_checks = @zl_keys;"""

# `dump_mysql USER DATABASE OPTION…` prints the dump. An empty DATABASE stands for all. The options are those of
# mysqldump for the definitions. Needs `client` and MYSQL_PWD. Its body is a subshell, so `exit` ends only the function.
DUMP_MYSQL = f"""\
dump_mysql() (
  user=$1 database=$2 scope=--all-databases gtids=
  shift 2
  dump=$(command -v mariadb-dump || echo mysqldump)
  help=$("$dump" --help) || exit
  [ -z "$database" ] || scope=--
  # MySQL would write the server's transaction IDs into the dump, which no other server with data accepts
  case $help in *set-gtid-purged*) gtids=--set-gtid-purged=OFF ;; esac
  options="--default-character-set=utf8mb4 --max-allowed-packet={MAX_PACKET} --quick"
  run_dump() {{
    "$dump" --user="$user" $options $gtids --single-transaction --hex-blob "$@" $scope ${{database:+"$database"}}
  }}
  ask() {{
    "$client" --user="$user" $options --batch --raw --binary-mode --binary-as-hex --skip-column-names \\
      ${{database:+"--database=$database"}}
  }}
  print_plan() {{
    ask <<'end'
{_PLAN}
end
  }}
  print_rows() {{
    printf '%s\\n' "{_SETTINGS}" "set session transaction isolation level repeatable read;" \\
      "start transaction with consistent snapshot;" "$plan" | ask
  }}
  without_end() {{ LC_ALL=C sed '${{/^-- Dump completed/d;}}'; }}
  join_pieces() {{ LC_ALL=C sed 's/\\t0x\\t//g; s/\\tNULL\\tNULL\\t/NULL/g' |
    LC_ALL=C tr -d '\\t' | LC_ALL=C tr '\\032' '\\t'; }}
  # Runs a command through a filter, and fails with either of them
  through() {{
    filter=$1
    shift
    {{ codes=$({{ {{ "$@" || echo $? >&4; }} | {{ "$filter" >&3 || echo $? >&4; }}; }} 4>&1); }} 3>&1
    [ -z "$codes" ] || exit "${{codes%%[!0-9]*}}"
  }}

  plan=$(print_plan) || exit
  through without_end run_dump --routines --skip-triggers --where="database() in ({_OWN_SCHEMAS})" "$@"
  # These come after the rows, which they would change
  last=$(run_dump --triggers --events --no-data --no-create-info --no-create-db --no-tablespaces) || exit
  [ "$plan" = "$(print_plan)" ] || {{ echo "a table was created or altered during the dump" >&2; exit 1; }}
  echo "{_BEFORE_ROWS}"
  through join_pieces print_rows
  printf '%s\\n' "{_AFTER_ROWS}" "$last"
)
"""
