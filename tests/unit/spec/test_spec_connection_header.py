"""Of the headers for the connection, a file may set only `Connection: close`, and only for requests."""

import pytest

from zlayer.config import SpecLimits
from zlayer.errors import ZlayerError
from zlayer.model.deployment import Endpoint
from zlayer.spec import parse


def read(field: str) -> Endpoint:
    endpoint = f"{{name: web, protocol: http, port: 80, expose: public, {field}}}"
    text = f"version: v1\ndeployment: shop\nservices:\n  web: {{image: {{name: 'web:1'}}, endpoints: [{endpoint}]}}\n"
    return parse(text, source="shop.yaml", limits=SpecLimits()).require().services["web"].endpoints[0]


@pytest.mark.parametrize(("name", "value"), [("Connection", "close"), ("connection", "Close")])
def test_requests_may_ask_to_close_the_connection(name: str, value: str) -> None:
    assert read(f"request_headers: {{{name}: {value}}}").request_headers == {name: value}


@pytest.mark.parametrize(
    "field",
    ["request_headers: {Connection: upgrade}", "request_headers: {Connection: ''}", "headers: {Connection: close}"],
)
def test_other_uses_of_that_header_are_refused(field: str) -> None:
    with pytest.raises(ZlayerError):
        read(field)
