"""Generates docs/spec.md from the declarations: `python -m zlayer.spec.docs > docs/spec.md`."""

import sys

from zlayer.spec.fields_run import ACTIONS
from zlayer.spec.schema import default_text, form_of, kind_text, walk_tables
from zlayer.spec.shapes import Choice
from zlayer.spec.tables import Field, Table

_HEAD = """\
# The deployment file

Generated from the declarations in `zlayer/spec` by `python -m zlayer.spec.docs > docs/spec.md`; edit those instead.

One YAML file declares one deployment. Unknown keys are errors, except in maps with free keys, such as `env` and
`labels`. All mistakes of a file are reported at once, each with `file:LINE:COL`. A key that is not written has its
default, also if other keys of the same map are written.

`zlayer spec validate FILE` checks a file, `zlayer spec explain services.health` prints a part of this page,
`zlayer spec dump FILE` prints a file with all defaults, and `zlayer spec schema` prints the JSON Schema for editors.

Fields marked *not yet* are accepted by `validate` and `dump`, but `deploy` accepts only their default.

## Values

| kind | form |
|---|---|
| duration | whole numbers with units, largest first: `30s`, `1m30s`, `1h 30m`; ns us ms s m h d w or their long names |
| memory | a whole number with `Ki` `Mi` `Gi` `Ti` (powers of 1024) or `K` `M` `G` `T` (powers of 1000): `512Mi` |
| percent | `70%` or `70` |
| cpu | a number of cores above 0, with at most three decimals: `0.5` |
| env, labels, command | text, number or boolean. The text is used as written: `1.10` stays `1.10` |

Files follow YAML 1.2: unquoted `no`, `on`, `yes` and `017` are strings, and cause a warning. Duplicate keys, tags other
than the core ones, merge keys (`<<`), a second document, and empty values are errors. For an empty value, remove the
key or write `{}`. Only `env` and `files` have references; a forgotten `${NAME}` is reported. What a message shows
in backticks can be pasted into the file.

Compose files are deployed as they are, or converted once by `zlayer convert` ([from-compose.md](from-compose.md)).

"""


def reference() -> str:
    """Return the text of docs/spec.md."""
    parts = [_HEAD]
    for path, table in walk_tables():
        parts.append(f"## {table.title}\n\n")
        if path:
            form = form_of(table)
            parts.append(f"`{path}`{f' with `{form}`' if form else ''}\n\n".replace(", the default`", "`, the default"))
        parts.append(f"{table.doc}\n\n")
        if table.fields:
            parts.append("| field | value | default | meaning |\n|---|---|---|---|\n")
            parts += [_row(table, field) for field in table.fields]
            parts.append("\n")
        parts += [f"### Details of `{one.name}`\n\n{one.doc}\n\n" for one in table.fields if one.summary != one.doc]
    return "".join(parts).rstrip() + "\n"


def _row(table: Table, field: Field) -> str:
    value = kind_text(field.shape)
    if isinstance(field.shape, Choice):
        value = " ".join(f"`{word}`" for word in field.shape.words)
        if field.shape.not_served:
            value += f" (not yet: {' '.join(field.shape.not_served)})"
    if field.name == "with" and not value.startswith("map,"):
        value = f"map, see {', '.join(ACTIONS)}"
    default = default_text(table, field)
    default = default if field.required or field.default_text or default == "see below" else f"`{default}`"
    details = f" [Details](#details-of-{field.name})." if field.summary != field.doc else ""
    meaning = field.summary + details + (" *Not yet.*" if field.served is False else "")
    cells = (f"`{field.name}`", value, default, meaning)
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |\n"


if __name__ == "__main__":
    sys.stdout.write(reference())
