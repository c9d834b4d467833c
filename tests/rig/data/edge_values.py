"""Values at the limits of each column type, as SQL or BSON, with random ones in between."""

import random
import struct
from collections.abc import Mapping, Sequence

Columns = Mapping[str, Sequence[str]]  # by type: expressions of its values

RANDOM_VALUES = 40
TEXTS = ("", " ", "NULL", "\\N", "\\.", 'it\'s "a" \\', "a\tb\r\nc\n\x1a", "end  ", "\n-- Dump completed", "ä€", "😀")
FLOATS = (12345.67, 1234567.0, 16777215.0, 0.1, 3.4028234663852886e38, 1.1754943508222875e-38, 1.401298464324817e-45)
DOUBLES = (
    0.1 + 0.2,
    1.7976931348623157e308,
    2.2250738585072014e-308,
    5e-324,
    9007199254740993.0,
    1.2345678901234567e-5,
)


def draw_floats(rng: random.Random, form: str) -> list[float]:
    """Return finite numbers of both signs. `form`: `f` or `d`, as in `struct`."""
    drawn = (struct.unpack(form, rng.randbytes(struct.calcsize(form)))[0] for _ in range(RANDOM_VALUES))
    usual = (rng.uniform(0, 10 ** rng.randrange(-6, 18)) for _ in range(RANDOM_VALUES))
    numbers = [0.0, *(FLOATS if form == "f" else DOUBLES), *usual, *(one for one in drawn if abs(one) < float("inf"))]
    return [*numbers, *(-number for number in numbers)]


def draw_bytes(rng: random.Random) -> list[bytes]:
    """Return strings of up to 256 bytes."""
    return [b"", b"\0", b"a\0 ", bytes(range(256)), *(rng.randbytes(rng.randrange(20)) for _ in range(RANDOM_VALUES))]


def quote_all(*texts: object) -> list[str]:
    """Return string literals of texts without backslashes."""
    return ["'" + str(text).replace("'", "''") + "'" for text in texts]


def list_mysql_columns(rng: random.Random, *, is_mariadb: bool) -> Columns:
    """Return the types of MariaDB or MySQL. The values need the mode ALLOW_INVALID_DATES, and no strict one."""
    texts = [f"_utf8mb4 x'{text.encode().hex()}'" for text in (*TEXTS, "a\0b")]
    binary = [f"x'{one.hex()}'" for one in draw_bytes(rng)]
    floats = [f"{number:.17e}" for number in draw_floats(rng, "f")]
    doubles = [f"{number:.17e}" for number in draw_floats(rng, "d")]
    columns: dict[str, Sequence[str]] = {}
    for name, bits in (("tinyint", 8), ("smallint", 16), ("mediumint", 24), ("int", 32), ("bigint", 64)):
        columns[name] = [str(-(1 << bits - 1)), "0", str((1 << bits - 1) - 1)]
        columns[f"{name} unsigned zerofill"] = ["0", "8", str((1 << bits) - 1)]
    columns |= dict.fromkeys(("float", "float unsigned zerofill", "float(12, 4)"), floats)
    columns |= dict.fromkeys(("double", "double(30, 10)"), doubles)
    columns |= dict.fromkeys(("char(20)", "varchar(20)", "tinytext", "text", "mediumtext", "longtext"), texts)
    columns |= {f"text character set {name}": [*texts, *binary] for name in ("latin1", "ascii", "utf16", "cp932")}
    columns["text character set cp932"] = [*texts, "x'8790'", "x'ed40'"]  # Unicode has no separate characters for them
    columns |= dict.fromkeys(("binary(8)", "varbinary(256)", "tinyblob", "blob", "mediumblob"), binary)
    columns["longblob"] = [*binary, "repeat(x'27ff', 1500000)"]
    columns["longtext"] = [*texts, *["repeat('''', 300000)"] * 15, "repeat('''', 3000000)"]
    dates = quote_all("0000-00-00", "2026-00-00", "2026-02-31", "1000-01-01", "9999-12-31 23:59:59.999999")
    shapes = {
        "point": "point(0.30000000000000004 -1e-300)",
        "linestring": "linestring(0 0, 1 1)",
        "polygon": "polygon((0 0, 1 0, 1 1, 0 0))",
        "multipoint": "multipoint(0 0, 1 1)",
        "multilinestring": "multilinestring((0 0, 1 1))",
        "multipolygon": "multipolygon(((0 0, 1 0, 1 1, 0 0)))",
        "geometrycollection": "geometrycollection(point(1 2))",
        "geometry": "point(1 2)",
    }
    columns |= {name: [f"st_geomfromtext('{shape}', 3857)"] for name, shape in shapes.items()}
    columns |= {
        "decimal(65, 30)": ["9" * 35 + "." + "9" * 30, "-0." + "0" * 29 + "1", "0"],
        "bit(1)": ["0", "1"],
        "bit(64)": ["0", "39", str((1 << 64) - 1)],
        "date": dates,
        "datetime(6)": dates,
        "timestamp(6) null": quote_all("0000-00-00", "1970-01-02", "2026-10-25 02:30:00.000001", "2038-01-19"),
        "time(6)": quote_all("-838:59:59", "838:59:59", "-00:00:00.000001"),
        "year": ["0", "1901", "2000", "2155"],
        "enum('2', '1', 'it''s', 'ä')": quote_all("1", "2", "it's", "ä", "no member"),
        "set('2', '1', 'a b')": quote_all("", "1", "2,a b"),
        "json": quote_all("null", '{"b": [1.0, 1e308, 18446744073709551615], "a": "it\'s 😀"}'),
    }
    if is_mariadb:
        columns["inet4"] = quote_all("0.0.0.0", "255.255.255.255")
        columns["inet6"] = quote_all("::", "::ffff:192.0.2.1", "2001:db8::1")
        columns["uuid"] = quote_all("00000000-0000-0000-0000-000000000000", "123e4567-e89b-12d3-a456-426614174000")
    else:
        columns["vector(2)"] = [f"x'{struct.pack('<2f', number, -number).hex()}'" for number in FLOATS]
    return columns


def list_postgres_columns(rng: random.Random) -> Columns:
    """Return the types of PostgreSQL that an application may use. `mood`, `pair` and `positive` must exist."""
    special = ("NaN", "Infinity", "-Infinity")
    texts = [f"convert_from('\\x{text.encode().hex()}', 'UTF8')" for text in TEXTS]
    moments = ("4713-01-01 BC", "0001-01-01", "1890-02-03 04:05:06.000001", "294276-12-30", "infinity", "-infinity")
    number = repr(DOUBLES[0])
    literals: Mapping[str, Sequence[object]] = {
        "boolean": (True, False),
        "smallint": (-(1 << 15), (1 << 15) - 1),
        "integer": (-(1 << 31), (1 << 31) - 1),
        "bigint": (-(1 << 63), (1 << 63) - 1),
        "oid": (0, (1 << 32) - 1),
        "real": (*draw_floats(rng, "f"), *special),
        "double precision": (*draw_floats(rng, "d"), *special),
        "numeric": ("1.500", "0.000", "1e-1000", "9" * 1000, *special),
        "money": ("-92233720368547758.08", "92233720368547758.07"),
        "bytea": [f"\\x{one.hex()}" for one in draw_bytes(rng)],
        '"char"': ("", "a", "\\"),
        "date": moments,
        "timestamp": moments,
        "timestamptz": moments,
        "time": ("00:00:00.000001", "24:00"),
        "timetz": ("24:00-15:59", "00:00+15:59:59"),
        "interval": ("-1 day +25 hours", "-1 year 1 day -0.000001 s", "178000000 years", "-1 day -1 hour"),
        "bit(3)": ("000", "101"),
        "varbit": ("", "0" * 65 + "1"),
        "uuid": ("ffffffff-ffff-ffff-ffff-ffffffffffff",),
        "inet": ("192.0.2.1/24", "::ffff:192.0.2.1"),
        "cidr": ("0.0.0.0/0", "2001:db8::/32"),
        "macaddr": ("ff:ff:ff:ff:ff:ff",),
        "macaddr8": ("00:00:00:00:00:00:00:01",),
        "json": ('{"a": 1,\t"a": 1.0e0 }', "null"),
        "jsonb": ('{"a": 1.00, "b": "\\n\\\\"}', "null"),
        "jsonpath": ("$.a[*] ? (@ > 1.50)",),
        "xml": ("text <a/> and <b>&amp;</b>", "<!DOCTYPE a><a/>"),
        "tsvector": ("", "'it''s':1A,16383"),
        "tsquery": ("!a & (b:* <2> c)",),
        "pg_lsn": ("FFFFFFFF/FFFFFFFF",),
        "point": (f"({number},-0)",),
        "line": (f"{{{number},1,5e-324}}",),
        **dict.fromkeys(("lseg", "box", "path", "polygon"), (f"((0,0),({number},1e300))",)),
        "circle": (f"<(0,0),{number}>",),
        **dict.fromkeys(("int4range", "int8range", "numrange"), ("empty", "(,)", "[1,2]")),
        **dict.fromkeys(("daterange", "tsrange", "tstzrange"), ("[-infinity,2026-10-25 02:30:00.000001)",)),
        "nummultirange": ("{}", "{[1.0,2),(3,)}"),
        "real[]": ("{}", "[-1:0][2:2]={{12345.67},{NULL}}"),
        "text[]": ('{NULL,"NULL",""," a,\\\\"}',),
        "mood": ("", "it's"),
        "pair": ("(,)", '(1234567,"")'),
        "positive": (1,),
    }
    columns = {name: quote_all(*values) for name, values in literals.items()}
    return columns | dict.fromkeys(("text", "varchar(20)", "char(20)", "name"), texts)


def write_documents(rng: random.Random) -> bytes:
    """Return documents with each type of BSON that is not deprecated (bsonspec.org), as in a file of mongodump."""

    def string(text: str) -> bytes:
        return struct.pack("<i", len(text.encode()) + 1) + text.encode() + b"\0"

    def document(*elements: tuple[int, bytes, bytes]) -> bytes:
        body = b"".join(bytes([kind]) + name + b"\0" + value for kind, name, value in elements)
        return struct.pack("<i", len(body) + 5) + body + b"\0"

    longs = [struct.pack("<q", number) for number in (-(1 << 63), -1, 0, (1 << 63) - 1)]
    doubles = (*draw_floats(rng, "d"), float("inf"), float("-inf"), float("nan"))
    values = {
        0x01: [*(struct.pack("<d", number) for number in doubles), b"\xff" * 8],
        0x02: [string(text) for text in (*TEXTS, "a\0b")],
        0x03: [document(), document((0x0A, b"b", b""), (0x08, b"a.b", b"\1"))],
        0x04: [document(), document((0x0A, b"0", b""))],
        0x05: [struct.pack("<iB", len(one), kind) + one for one in draw_bytes(rng) for kind in (0, 0x80)],
        0x07: [bytes(12), b"\xff" * 12],
        0x08: [b"\0", b"\1"],
        0x09: longs,
        0x0A: [b""],
        0x0B: [b"^a.*\\d$\0im\0"],
        0x0D: [string("function () {}")],
        0x10: [struct.pack("<i", number) for number in (-(1 << 31), (1 << 31) - 1)],
        0x11: [b"\1" + bytes(7), b"\xff" * 8],
        0x12: longs,
        0x13: [bytes(16), *(rng.randbytes(16) for _ in range(RANDOM_VALUES))],
        0x7F: [b""],
        0xFF: [b""],
    }
    elements = ((kind, b"value", value) for kind, listed in values.items() for value in listed)
    return b"".join(document((0x10, b"_id", struct.pack("<i", at)), one) for at, one in enumerate(elements))
