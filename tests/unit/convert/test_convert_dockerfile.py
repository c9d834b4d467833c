"""The ports that a Dockerfile exposes, however it was written and saved."""

import pytest

from zlayer.convert import exposed_ports

BUILD = "FROM node AS build\nEXPOSE 9229\nFROM nginx AS web\nCOPY --from=build /a /b\nEXPOSE 8080\n"


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("FROM a\nEXPOSE 80", [80]),
        ("FROM a\r\nEXPOSE 8080/tcp 53/udp\r\n", [8080]),
        ("\ufefffrom a\n  expose\t3000 \n", [3000]),
        ("FROM a\nEXPOSE 80 \\\n  # TLS\n  443\n", [80, 443]),
        ("ARG PORT=5000\nFROM a\nARG PORT=5001\nEXPOSE $PORT", [5001]),
        ("FROM a\nENV PORT 5000\nEXPOSE ${PORT}", [5000]),
        ('FROM a\nENV A=1 PORT="5000"\nEXPOSE ${OTHER:-7000} "$PORT"', [7000, 5000]),
        ("FROM a\n# EXPOSE 80\nRUN echo EXPOSE 81", []),
        ("FROM a\nEXPOSE $UNKNOWN 99999999999999999999 0 x", []),
        (BUILD, [8080]),
        (f"{BUILD}FROM web\nEXPOSE 9000", [9000, 8080]),
        ("EXPOSE 80", []),
        ("", []),
    ],
)
def test_exposed_ports(text: str, ports: list[int]) -> None:
    assert exposed_ports(text.encode()) == ports


def test_a_target_and_its_arguments_select_the_ports() -> None:
    assert exposed_ports(BUILD.encode(), target="build") == [9229]
    assert exposed_ports(b"FROM a\nARG PORT=1\nEXPOSE $PORT", {"PORT": "2"}) == [2]
    assert exposed_ports(b"\xff\xfe garbage \x00\nFROM a\nEXPOSE 80") == [80]


def test_a_port_passes_from_an_argument_through_a_variable() -> None:
    assert exposed_ports(b"FROM a\nARG PORT=3000\nENV PORT=$PORT\nEXPOSE $PORT\n") == [3000]
