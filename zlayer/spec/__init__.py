"""Parses deployment files: from YAML with positions to records, reporting all mistakes of a file at once.

`fields_*` declare the fields; `shapes`, `scalar_shapes` and `scalars` check single values; `rules_*` check fields
against each other.
"""

from zlayer.renamed import keep_old_names
from zlayer.spec import translate
from zlayer.spec.built import use_built_images, use_sent_files
from zlayer.spec.claims import ANY_HOST, Claim, claims_of, conflict_fix, find_conflicts, find_mixed_headers
from zlayer.spec.differences import describe_variables, differences
from zlayer.spec.dump import dump, write_plain
from zlayer.spec.expand.compose import Compose, read_compose
from zlayer.spec.expand.databases import AUTO_UPGRADE
from zlayer.spec.expand.editable import dump_editable
from zlayer.spec.located import Located, read_located
from zlayer.spec.mistakes import Mistake, SpecInvalidError, SpecNotServedError
from zlayer.spec.parse import Parsed, parse
from zlayer.spec.reference import Reference, parse_reference
from zlayer.spec.scalars import parse_duration, parse_memory
from zlayer.spec.schema import explain, json_schema
from zlayer.spec.served import check_served, require_served
from zlayer.spec.short_form import dump_short

__all__ = [
    "ANY_HOST",
    "AUTO_UPGRADE",
    "Claim",
    "Compose",
    "Located",
    "Mistake",
    "Parsed",
    "Reference",
    "SpecInvalidError",
    "SpecNotServedError",
    "check_served",
    "claims_of",
    "conflict_fix",
    "describe_variables",
    "differences",
    "dump",
    "dump_editable",
    "dump_short",
    "explain",
    "find_conflicts",
    "find_mixed_headers",
    "json_schema",
    "parse",
    "parse_duration",
    "parse_memory",
    "parse_reference",
    "read_compose",
    "read_located",
    "require_served",
    "translate",
    "use_built_images",
    "use_sent_files",
    "write_plain",
]

keep_old_names(__name__)
