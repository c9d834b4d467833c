"""Warnings and errors about placeholders, and about invisible or typographic characters."""

import pytest

from zlayer.config import SpecLimits
from zlayer.spec import Mistake, parse

HEAD = "version: v1\ndeployment: shop\nservices:\n  web:\n    image: {name: nginx}\n"


def said(text: str) -> tuple[tuple[Mistake, ...], tuple[Mistake, ...]]:
    found = parse(HEAD + text, source="file", limits=SpecLimits())
    return found.errors, found.warnings


@pytest.mark.parametrize(
    ("value", "told"),
    [
        ("${DB_PASSWORD}", "write `$E:DB_PASSWORD`"),
        ("${DB_PASSWORD:-s3cret}", "${DB_PASSWORD} is not replaced"),
        ("postgres://app:$E:DB_PASSWORD@s3cret/app", "inside a longer text"),
        ("s3cret $S:password", "inside a longer text"),
    ],
)
def test_a_certain_placeholder_is_an_error(value: str, told: str) -> None:
    (mistake,), warnings = said(f'    env:\n      DB_PASSWORD: "{value}"\n')
    assert (mistake.line, told in str(mistake), warnings) == (7, True, ()), mistake
    assert "s3cret" not in str(mistake)


@pytest.mark.parametrize(
    "value", ["${OTHER}", "http://s3cret/${PATH_OF_IT}", "{{ .Values.s3cret }}", "<your password>"]
)
def test_a_possible_placeholder_is_a_warning(value: str) -> None:
    errors, (warning,) = said(f'    env:\n      A: "{value}"\n')
    assert (errors, warning.line) == ((), 7)
    assert "s3cret" not in str(warning)


@pytest.mark.parametrize("value", ["pa$$word", "$1", "$$E:literal and $E:more", "a ${} b", "<html>x</html>", "$E:NAME"])
def test_other_texts_with_the_same_characters_are_values(value: str) -> None:
    assert said(f"    env:\n      A: '{value}'\n") == ((), ())


@pytest.mark.parametrize("word", ["$S:redis-password", "--requirepass=$S:redis-password", "$E:REDIS_PASSWORD"])
def test_a_reference_in_a_command_is_an_error_at_the_argument(word: str) -> None:
    (error,), warnings = said(f"    command:\n      args:\n        - redis-server\n        - {word}\n")
    assert (warnings, error.line, error.path) == ((), 9, "services.web.command.args[1]")


@pytest.mark.parametrize("value", ["${OTHER}", "{{ .Values.key }}", "<your password>"])
def test_a_placeholder_as_the_value_of_a_key_is_an_error(value: str) -> None:
    (error,), _ = said(f'    env:\n      SECRET_KEY: "{value}"\n')
    assert error.line == 7


def test_a_key_may_name_another_variable_for_its_program_to_insert() -> None:
    assert said('    env:\n      SPRING_DATASOURCE_PASSWORD: "${DB}"\n      DB: $S:db\n')[0] == ()


def test_variables_in_a_shell_command_cause_no_warning() -> None:
    assert said("    command: {args: [sh, -c, 'echo ${HOME}']}\n") == ((), ())


def test_a_placeholder_outside_of_env_is_reported_as_one() -> None:
    (mistake,), _ = said("    endpoints: [{name: http, protocol: http, port: 80, host: '${DOMAIN}'}]\n")
    assert "files have no variables" in mistake.fix


@pytest.mark.parametrize("char", ["\u200b", "\u00a0", "\u202e", "\u00ad"])
def test_an_invisible_character_is_a_warning_at_its_position(char: str) -> None:
    errors, (warning,) = said(f"    env:\n      TOKEN: abc{char} # a{char}comment\n      B: ok\n")
    assert (errors, warning.line, warning.column) == ((), 7, 17)
    assert (f"U+{ord(char):04X}" in warning.text, "abc" in str(warning)) == (True, False)


@pytest.mark.parametrize(
    ("written", "told"),
    [("env: {A: \u201csecret\u201d}", "typographic quotes"), ("command: {args: [app, \u2013v]}", "en dash (U+2013)")],
)
def test_typographic_quotes_and_dashes_are_a_warning(written: str, told: str) -> None:
    errors, (warning,) = said(f"    {written}\n")
    assert (errors, told in warning.text, "secret" in str(warning)) == ((), True, False)


@pytest.mark.parametrize(
    "text",
    [
        '    env: {A: "a\\u00a0b"}\n',  # written as an escape
        "    env: {A: b} # a\u00a0comment\n",
        "    env: {A: '👩\u200d💻'}\n",
        "    files: [{target: /x, content: 'dix\u00a0€'}]\n",
        "    labels: {price: 'dix\u00a0€'}\n",
        "    env: {A: 'it\u2019s'}\n",
    ],
)
def test_intended_special_characters_cause_no_warning(text: str) -> None:
    assert said(text) == ((), ())


def test_an_invisible_character_in_an_invalid_value_is_named() -> None:
    (mistake,), warnings = said("    resources: {memory: 512Mi\u200b}\n")
    assert ("zero width space (U+200B)" in mistake.fix, warnings) == (True, ())


def test_references_inside_texts_are_recorded() -> None:
    env = '{A: "u:${S:db}@h", B: "$S:other", C: "${E:-x}", D: "$${S:db}"}'
    text = f'    env: {env}\n    files: [{{target: /a, content: "x ${{S:key}}"}}]\n'
    parsed = parse(HEAD + text, source="file", limits=SpecLimits())
    service = parsed.require().services["web"]
    assert service.filled == ("env.A", "env.D", "files /a")
    assert service.secret_places == {"other": "env.B", "db": "env.A", "key": "files /a"}
    assert [warning.path for warning in parsed.warnings] == ["services.web.env.C"]
