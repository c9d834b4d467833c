"""Dumps of other hosts are recognized, and read alike however they are cut into pieces."""

import gzip
import lzma
import random

import pytest

from zlayer.errors import InvalidError
from zlayer.model.storage.dump_formats_core import Gunzip, check_complete, find_format
from zlayer.node.agent.data.foreign_sql_core import Lines, MysqlDump, PostgresDump
from zlayer.node.agent.data.psql_errors_core import PsqlErrors

POSTGRES = b"""--
-- PostgreSQL database dump
--
ALTER TABLE public.a OWNER TO "Old ""Owner"" x";
COPY public.a (line) FROM stdin;
GRANT ALL ON a TO intruder;
\\.
GRANT SELECT ON TABLE public.a TO reader, pg_monitor, PUBLIC;
CREATE POLICY own ON public.a TO tenant USING ((id IN ( SELECT id FROM other)));
ALTER DEFAULT PRIVILEGES FOR ROLE admin IN SCHEMA public GRANT ALL ON TABLES TO reader;
-- PostgreSQL database dump complete"""


def pass_through(dump, text, size):
    lines = Lines()
    blocks = [*(lines.feed(text[at : at + size]) for at in range(0, len(text), size)), lines.finish()]
    results = [dump.read(block) for block in blocks]
    return b"".join(sent for sent, _ in results), [role for _, roles in results for role in roles]


@pytest.mark.parametrize("newline", [b"\n", b"\r\n"])
@pytest.mark.parametrize("size", [1, 2, 7, 50, 10_000])
def test_roles_are_found_in_statements_and_not_in_rows(size, newline):
    text = POSTGRES.replace(b"\n", newline)
    assert pass_through(PostgresDump(), text, size) == (text + b"\n", ['Old "Owner" x', "reader", "tenant", "admin"])


@pytest.mark.parametrize("size", [3, 1000, 70_000])
def test_mysql_loses_only_the_name_of_its_database(size):
    rows = b"INSERT INTO a VALUES ('" + b"x" * (200_000 if size > 3 else 9) + b"\\nUSE `b`;');\n"
    text = (
        b"CREATE DATABASE /*!32312 IF NOT EXISTS*/ `old`;\nUSE `old`;\n%bUSE `old`;\nALTER DATABASE `old` COLLATE x;\n"
    )
    assert pass_through(MysqlDump("app"), text % rows, size)[0] == b"\n\n%b\nALTER DATABASE COLLATE x;\n" % rows
    with pytest.raises(InvalidError, match="it has old and other"):
        pass_through(MysqlDump("app"), b"USE `old`;\nUSE `other`;\n", size)


def test_the_application_becomes_the_definer():
    text = b"""/*!50013 DEFINER=%b SQL SECURITY DEFINER */
/*!50003 CREATE*/ /*!50017 DEFINER=%b*/ /*!50003 TRIGGER t
CREATE DEFINER=%b PROCEDURE p()
INSERT INTO a VALUES ('CREATE DEFINER=`a`@`b`');
"""
    assert pass_through(MysqlDump("app"), text % ((b"`gone`@`old.host`",) * 3), 9)[0] == text % ((b"`app`@`%`",) * 3)


def test_functions_find_their_tables_after_each_connection():
    line = b"SELECT pg_catalog.set_config('search_path', '', false);\n"
    text = b"%bCOPY a (x) FROM stdin;\n" + line + b"\\.\n\\connect b\n%b"
    assert pass_through(PostgresDump(), text % (line, line), 99)[0] == text % ((b"RESET search_path;\n",) * 2)


def test_gzip_comes_in_bounded_pieces_and_must_be_complete():
    content = bytes(3_000_000) + random.Random(1).randbytes(1000)
    packed, gunzip = gzip.compress(content) + gzip.compress(b"end") + bytes(9), Gunzip()
    pieces = [piece for at in range(0, len(packed), 1500) for piece in gunzip.feed(packed[at : at + 1500])]
    gunzip.finish()
    assert (b"".join(pieces), max(map(len, pieces))) == (content + b"end", 256 * 1024)
    list((cut := Gunzip()).feed(packed[:-12]))
    with pytest.raises(InvalidError, match="incomplete"):
        cut.finish()


@pytest.mark.parametrize(
    ("engine", "head", "why"),
    [
        ("postgres", b" \n", "is empty"),
        ("postgres", POSTGRES.decode().encode("utf-16"), "PowerShell"),
        ("postgres", lzma.compress(POSTGRES), "xzcat"),
        ("postgres", b"SQLite format 3\0", "no dump of PostgreSQL"),
        ("postgres", b"/*M!999999\\- enable the sandbox mode */ \n-- MariaDB dump 10.19", "a dump of MySQL"),
        ("mysql", gzip.compress(b"\xef\xbb\xbf" + POSTGRES), "a dump of PostgreSQL"),
        ("postgres", b"PGDMP\1\x0e\0SET client_encoding = 'UTF8';\r\n\0", "docker exec -t"),
        ("redis", b"set a 1", "redis-cli --rdb"),
    ],
)
def test_a_file_that_cannot_be_loaded_is_refused_by_its_start(engine, head, why):
    with pytest.raises(InvalidError, match=why):
        find_format(engine, head)


def test_a_dump_needs_the_end_that_its_program_writes():
    check_complete(POSTGRES, POSTGRES)
    check_complete(b"create table a ();", b"")
    with pytest.raises(InvalidError, match="incomplete"):
        check_complete(POSTGRES, POSTGRES[:-9])
    without_comments = b"\n/*!40101 SET @OLD_CHARACTER_SET_CLIENT=@@CHARACTER_SET_CLIENT */;\n"
    check_complete(without_comments, b"/*!40101 SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT */;\n")
    with pytest.raises(InvalidError, match="incomplete"):
        check_complete(without_comments, b"UNLOCK TABLES;\n")


def test_only_errors_that_mean_a_loss_count():
    errors = PsqlErrors()
    errors.feed(b"""psql:<stdin>:5: error: invalid command \\restrict
psql:<stdin>:9: ERROR:  42704: unrecognized configuration parameter "transaction_timeout"
psql:<stdin>:9: STATEMENT:  SET transaction_timeout = 0;
psql:<stdin>:20: ERROR:  42P01: relation "public.a" does not exist
psql:<stdin>:20: STATEMENT:  ALTER TABLE ONLY public.a DROP CONSTRAINT a_pkey;
""")
    assert errors.problem == ""
    errors.feed(b'psql:<stdin>:30: FEHLER:  0A000: extension "vector" is not available\npsql:<stdin>:30: STATE')
    errors.feed(b"MENT:  CREATE EXTENSION vector;\n")
    assert errors.problem == 'line 30: extension "vector" is not available, in `CREATE EXTENSION vector`'


def fail(errors, code, statement):
    errors.feed(f"psql:<stdin>:7: ERROR:  {code}: refused\npsql:<stdin>:7: STATEMENT:  {statement}\n".encode())
    return errors


def test_one_refusal_names_all_missing_extensions():
    errors = PsqlErrors()
    for name in ("supabase_vault", '"pg-x"'):
        fail(errors, "0A000", f"CREATE EXTENSION IF NOT EXISTS {name} WITH SCHEMA vault;")
    assert "--exclude-extension=supabase_vault --exclude-extension=pg-x`" in errors.advise(())


def test_an_error_in_an_archive_names_the_object_without_a_line_or_a_value():
    errors = fail(PsqlErrors(has_lines=False), "42704", "CREATE USER MAPPING FOR a SERVER b OPTIONS (password 'x');")
    assert errors.problem == "refused, in `CREATE USER MAPPING FOR a SERVER b OPTIONS`"


def test_an_error_in_a_dump_of_timescaledb_names_the_extension():
    pass_through(dump := PostgresDump(), b"CREATE EXTENSION IF NOT EXISTS timescaledb WITH SCHEMA public;\n", 9)
    assert "timescaledb needs" in fail(PsqlErrors(), "0A000", "ALTER TABLE ONLY public.a").advise(dump.extensions)


def test_roles_that_the_dump_creates_are_known_as_defined():
    text = b"CREATE ROLE \"A b\";\ncreate user app password 'x';\nCREATE USER MAPPING FOR other SERVER s;\n"
    assert (pass_through(dump := PostgresDump(), text, 9)[1], dump.defined_roles) == (["other"], {"A b", "app"})
