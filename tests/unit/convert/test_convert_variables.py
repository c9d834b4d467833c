"""Variables and env files, parsed like in compose."""

import pytest

from zlayer.convert.dotenv import read_env_file, read_raw_env_file
from zlayer.convert.variables import Variables
from zlayer.errors import SpecError

KNOWN = Variables({"A": "1", "EMPTY": "", "B": "two"})


@pytest.mark.parametrize(
    ("text", "filled"),
    [
        ("$A", "1"),
        ("${A}-${B}", "1-two"),
        ("$$A", "$A"),
        ("$${A}", "${A}"),
        ("${NONE}", ""),
        ("${NONE:-x}", "x"),
        ("${NONE-x}", "x"),
        ("${EMPTY:-x}", "x"),
        ("${EMPTY-x}", ""),
        ("${A:+x}", "x"),
        ("${NONE:+x}", ""),
        ("${NONE:-${A}}", "1"),
        ("${NONE:-$B}", "two"),
        ("${A:?say it}", "1"),
        ('${NONE:-{"a":1}}', '{"a":1}'),
        ("${NONE:-^foo$}", "^foo$"),
        ("${NONE:-${NONE:-${NONE:-x}}}/$A", "x/1"),
        ("${A", "${A"),
        ("100$", "100$"),
        ("a$ b", "a$ b"),
    ],
)
def test_variables_in_a_text_are_replaced(text: str, filled: str) -> None:
    assert KNOWN.fill(text).text == filled


def test_variables_without_a_value_are_returned() -> None:
    assert KNOWN.fill("${NONE}").unset == ("NONE",)
    assert (KNOWN.fill("${NONE}").is_variable, KNOWN.fill("a${NONE}").is_variable) == (True, False)
    assert KNOWN.fill("${NONE:-x}").unset == ()
    assert not KNOWN.fill("${NONE:-http://${NONE}}").is_variable


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("A=1", "1"),
        ("A = 1 ", "1"),
        ("export A=1", "1"),
        ("A='a $B # b'", "a $B # b"),
        ('A="a b" # since May', "a b"),
        ('A="a\\nb"', "a\nb"),
        ("A=a#b", "a#b"),
        ("A=a # b", "a"),
        ("A=", ""),
        ("A", None),
        ("B=x\nA=${B}y", "xy"),
        ("A=${HOME}/media", "/root/media"),
        ('A="pa\\$w0rd"', "pa$w0rd"),
        ("A='it\\'s'", "it's"),
        ('A="a\\tb"', "a\tb"),
        ('A="a\\\\"', "a\\"),
        ("A: 1", "1"),
        ('A="-----BEGIN-----\nMII=\n-----END-----"\nB=1', "-----BEGIN-----\nMII=\n-----END-----"),
        ("A=1\r", "1"),
    ],
)
def test_a_line_of_an_env_file_is_parsed(line: str, value: str | None) -> None:
    found = read_env_file(f"# comment\n\n{line}\n", Variables({"HOME": "/root"}))
    assert found["A"] == value
    assert found.keys() <= {"A", "B"}


@pytest.mark.parametrize(("text", "where"), [("A=1\nsome words\n", "x.env:2"), ('A=1\n\nB="geheim\n', "x.env:3")])
def test_an_invalid_line_is_reported_without_its_value(text: str, where: str) -> None:
    with pytest.raises(SpecError, match=where) as caught:
        read_env_file(text, source="x.env")
    assert "geheim" not in str(caught.value)


def test_values_of_a_raw_file_are_unchanged() -> None:
    assert read_raw_env_file('# no\nA="$B" # c\r\nC\n') == {"A": '"$B" # c', "C": None}


def test_a_required_variable_without_a_value_is_an_error() -> None:
    assert KNOWN.fill("${NONE:?say one}").lacking == "NONE has no value: say one"
    assert KNOWN.fill("${EMPTY?}").lacking == ""


def test_lines_of_an_env_file_may_end_with_a_carriage_return() -> None:
    assert read_env_file("# passwords\rA=one\rB=two\r") == {"A": "one", "B": "two"}
