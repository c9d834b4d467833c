"""`zlayer port-forward DEPLOYMENT/SERVICE[/REPLICA] [LOCAL:]PORT…`: forwards local ports to a replica."""

import contextlib
import selectors
import socket
import threading
from collections.abc import Mapping

import click

from zlayer.base.decoding import prepare_decoders
from zlayer.cli.connection import connect
from zlayer.cli.parameters import REPLICA
from zlayer.cli.replica.session import send_input
from zlayer.client.api_client import ApiClient, ApiError, service_path
from zlayer.client.responses import decode_response
from zlayer.client.target import Target
from zlayer.errors import HostError, UnreachableError, ZlayerError
from zlayer.model.api import ForwardRequest, SessionLine

MAX_PORT = 65535
BACKLOG = 64


class PortPair(click.ParamType[tuple[int, int]]):
    """`LOCAL:PORT`, or `PORT` for both; LOCAL 0 means any free port."""

    name = "[LOCAL:]PORT"

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str:
        """Return the text for the usage line."""
        return self.name

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> tuple[int, int]:
        """Parse, or fail with an example."""
        if isinstance(value, tuple):
            return value
        local, colon, port = str(value).rpartition(":")
        local = local if colon else port
        if not (local.isdecimal() and port.isdecimal() and int(local) <= MAX_PORT and 0 < int(port) <= MAX_PORT):
            self.fail(f"{value!r} is not [LOCAL:]PORT, e.g. 8080:80", param, ctx)
        return int(local), int(port)


@click.command("port-forward")
@click.argument("service", type=REPLICA)
@click.argument("ports", type=PortPair(), nargs=-1, required=True)
@click.option("--address", default="127.0.0.1", show_default=True, help="Where to listen.")
def port_forward(service: Target, ports: tuple[tuple[int, int], ...], address: str) -> None:
    """Listen on this machine, and connect each client to PORT on the loopback address of a replica. Ends on Ctrl-C.

    \b
    Examples:
      zlayer port-forward my-app/db 5432
      zlayer port-forward my-app/web/2 8080:80 0:9000
    """
    client = connect()
    client.raw("GET", service_path(service.deployment, service.service))  # refuses a wrong name at once
    with contextlib.ExitStack() as stack:
        listeners = {stack.enter_context(listen(address, local)): port for local, port in ports}
        for listener, port in listeners.items():
            click.echo(f"{address}:{listener.getsockname()[1]} → {service.deployment}/{service.service} port {port}")
        forward_forever(client, service, listeners)


def forward_forever(client: ApiClient, service: Target, listeners: Mapping[socket.socket, int]) -> None:
    """Connect each client of a listener to that listener's port in a replica."""
    prepare_decoders()  # each connection has a thread that decodes records
    with selectors.DefaultSelector() as selector:
        for listener, port in listeners.items():
            selector.register(listener, selectors.EVENT_READ, port)
        while True:
            for key, _ in selector.select():
                assert isinstance(key.fileobj, socket.socket)  # noqa: S101 - for the type checker
                connection, _ = key.fileobj.accept()
                threading.Thread(target=_forward, args=(client, service, key.data, connection), daemon=True).start()


def listen(address: str, port: int) -> socket.socket:
    """Return a listening socket. Raises HostError."""
    try:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        return socket.create_server((address, port), family=family, backlog=BACKLOG)
    except OSError as exc:
        raise HostError(
            f"cannot listen on {address} port {port}", why=exc.strerror or str(exc), fix="use another local port"
        ) from exc


def _forward(client: ApiClient, service: Target, port: int, connection: socket.socket) -> None:
    """Forward one connection: this thread copies data from the replica to the client, another one the other
    direction."""
    path = service_path(service.deployment, service.service, "/forward")
    with connection:
        try:
            for line in client.lines(path, method="POST", body=ForwardRequest(port=port, replica=service.replica)):
                event = decode_response(line, SessionLine, client.transport.where)
                if event.session:
                    input_path = f"/api/v1/sessions/{event.session}/input"
                    threading.Thread(target=_send_input, args=(client, input_path, connection), daemon=True).start()
                elif event.data is not None:
                    connection.sendall(event.data)
                elif event.error is not None:
                    click.echo(event.error, err=True)
        except ZlayerError as exc:
            click.echo(str(exc), err=True)
        except OSError:  # the client closed the connection; returning ends the session
            pass
        with contextlib.suppress(OSError):
            connection.shutdown(socket.SHUT_RDWR)


def _send_input(client: ApiClient, path: str, connection: socket.socket) -> None:
    # After an error the session has ended, and _forward reports why. It closes `connection`, whose descriptor's number
    # the next client may get.
    with contextlib.suppress(OSError, ApiError, UnreachableError), connection.dup() as own:
        send_input(client, path, own.fileno())
