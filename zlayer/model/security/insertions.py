"""Where a compose project inserts each `${NAME}`, so that a stored value can take the place of the sender's. Pure.

The command line records an entry of `env` as a tree of parts. A part has only text that the deployed file shows, too;
anything else is a reference to a secret, or to a slice of one. The node builds the value from the parts.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

import msgspec

from zlayer.model.text_references import fill_in

_DOLLAR = "\0"  # hides a literal dollar sign from `fill_in`; no variable can contain a NUL


class Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A piece of a variable's value: a text, a secret, a slice of a secret, or an inserted name."""

    text: str = ""
    secret: str = ""  # with `name`: the secret that has exactly the inserted value
    span: tuple[int, int] | None = None  # only these characters of `secret`
    is_unknown: bool = False  # the piece may be confidential, and no secret has it
    name: str = ""
    sign: str = ""  # Compose's operator, such as `:-` in `${NAME:-default}`
    is_set: bool = False  # the sender had a value that this operator accepts
    value: tuple["Part", ...] = ()  # what was inserted
    word: tuple["Part", ...] | None = None  # the text after the operator; None: that is `value`

    @property
    def is_given(self) -> bool:
        """Whether the sender's own value of the name was inserted, and not a default or an alternative."""
        return self.is_set and bool(self.value) and not self.sign.endswith("+")


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of a service's `env` into which names are inserted."""

    text_hash: str  # of its text in the deployed file; the parts do not describe any other text
    parts: tuple[Part, ...]


class Place(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A place outside of `env` where a name is inserted."""

    service: str = ""  # empty: the project as a whole
    field: str  # the compose key, such as `image`
    secret: str = ""  # by which the value gets there; empty: only a deploy changes the place


class Insertions(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All places of a project."""

    entries: dict[str, dict[str, Entry]] = {}  # by service and variable
    places: dict[str, tuple[Place, ...]] = {}  # by name
    fixed: dict[str, str] = {}  # by the name of a key that a place has without a secret: the hash of its value
    replaced: dict[str, tuple[str, ...]] = {}  # the former hashes of `fixed`; the server adds them


class Reach(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The services that inserted a stored variable's name when it was set."""

    inserted_in: tuple[str, ...] = ()  # they get the value only where they insert it
    added: tuple[str, ...] = ()  # they get the value although they are no default receivers
    secrets: tuple[str, ...] = ()  # the name's own secrets, which got the value, too; see `is_in_reserve`
    is_fixed: bool = False  # a place that only a deploy changes has the value, so a deploy with a former one is refused


class Replacement(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An entry of `env` in which some names get the server's values."""

    parts: tuple[Part, ...]
    stored: dict[str, str] = {}  # by name: the secret of `zlayer env set`, which is inserted unchanged, as by Compose
    rotated: dict[str, str] = {}  # by name: its own secret, which an operator has changed

    @property
    def secrets(self) -> list[str]:
        """The secrets with the new values."""
        return [*self.stored.values(), *self.rotated.values()]

    def list_pieces(self, empty: Collection[str] = ()) -> list[Part]:
        """Return the texts, secrets and slices of the result. `empty`: the names whose new value is empty."""
        return list(_replace_names(self.parts, self.stored | self.rotated, empty))

    def build(self, read: Callable[[str], str]) -> str:
        """Return the variable's value. `read` returns the value of a secret."""
        empty = [name for name, secret in (self.stored | self.rotated).items() if not read(secret)]
        texts = []
        for piece in self.list_pieces(empty):
            if piece.secret and piece.span is None and piece.secret not in self.stored.values():
                texts.append(f"${{S:{piece.secret}}}")  # a URL gets it percent-encoded, as in the deployed file
            else:
                texts.append(read_piece(piece, read).replace("$", _DOLLAR))
        return fill_in("".join(texts), lambda _, secret: read(secret)).replace(_DOLLAR, "$")

    def describe(self) -> str:
        """Return the entry for users, with references in the place of secrets."""
        return "".join(_describe_piece(piece) for piece in self.list_pieces())


def walk_parts(parts: Sequence[Part]) -> Iterator[Part]:
    """Yield the parts and all parts inside them, also those of unused defaults."""
    for part in parts:
        yield part
        yield from walk_parts((*part.value, *(part.word or ())))


def list_names(parts: Sequence[Part]) -> list[str]:
    """Return the names that the parts insert."""
    return list(dict.fromkeys(part.name for part in walk_parts(parts) if part.name))


def list_sliced(parts: Sequence[Part]) -> set[str]:
    """Return the secrets of which the parts have slices."""
    return {part.secret for part in walk_parts(parts) if part.span is not None}


def list_pieces(parts: Sequence[Part]) -> list[Part]:
    """Return the texts, secrets and slices of the sender's result."""
    return list(_replace_names(parts, {}, ()))


def read_piece(piece: Part, read: Callable[[str], str]) -> str:
    """Return the text of one piece. `read` returns the value of a secret."""
    if not piece.secret:
        return piece.text
    value = read(piece.secret)
    return value if piece.span is None else value[piece.span[0] : piece.span[1]]


def _replace_names(parts: Sequence[Part], secrets: Mapping[str, str], empty: Collection[str]) -> Iterator[Part]:
    """Yield the pieces of the result, by the rules for interpolation in the Compose specification."""
    for part in parts:
        if not part.name:
            yield part
        elif part.name in secrets:
            has_value = part.name not in empty or not part.sign.startswith(":")
            uses_word = has_value if part.sign.endswith("+") else part.sign.endswith("-") and not has_value
            if uses_word:
                yield from _replace_names(part.value if part.word is None else part.word, secrets, empty)
            elif has_value:
                yield Part(secret=secrets[part.name])
        elif part.secret and secrets.keys().isdisjoint(list_names(part.value)):
            yield Part(secret=part.secret)
        else:
            yield from _replace_names(part.value, secrets, empty)


def _describe_piece(piece: Part) -> str:
    if piece.span is not None:
        return "…"
    return f"${{S:{piece.secret}}}" if piece.secret else piece.text
