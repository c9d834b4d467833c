"""The columns of the table in rows.py. Pure."""

from typing import Literal, NamedTuple, TypeAlias

import msgspec

# live: the running containers stay.
# replaces: the containers are replaced. The value enters the fingerprint unless it is the default.
# encoded: like `replaces`, but `workload.py` encodes the value in the form of earlier releases. Not for new fields.
# parts: the field contains records, whose own rows decide.
Change: TypeAlias = Literal["live", "replaces", "encoded", "parts"]

_FIRST_OMITTED_EDITION = 4  # printed files have always had the defaults of earlier editions


class Row(NamedTuple):
    """How zlayer treats one field."""

    change: Change
    edition: int = 1  # a field that no node may ignore gets `KNOWN.newest` of `zlayer.model.editions`
    is_always_printed: bool = False  # releases differ in what a file without the field means

    @property
    def is_default_omitted(self) -> bool:
        """Whether printed files lack the field while it has its default, because earlier command lines read them."""
        return self.edition >= _FIRST_OMITTED_EDITION and not self.is_always_printed


def default_of(field: msgspec.structs.FieldInfo) -> object:
    """Return the default of a record's field; `msgspec.NODEFAULT` if it has none."""
    return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
