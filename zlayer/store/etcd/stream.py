"""A bidirectional gRPC stream whose different ways to fail are converted into a few errors."""

import asyncio
from collections.abc import Awaitable
from typing import Generic, TypeVar

import grpc.aio
from google.protobuf.message import Message

from zlayer.store.etcd.calls import Method
from zlayer.store.etcd.client import EtcdClient, check_refused

Request = TypeVar("Request", bound=Message)
Answer = TypeVar("Answer", bound=Message)


class BrokenStreamError(Exception):
    """The stream broke, and a new one may work. Never raised to callers outside of this package."""


class EtcdStream(Generic[Request, Answer]):
    """A stream of requests and responses. gRPC ends it when one of its calls is cancelled or fails."""

    def __init__(self, client: EtcdClient, method: Method[Request, Answer], endpoint: str) -> None:
        """Open the stream. Raises StoreUnavailableError when the client is closed."""
        self._client = client
        self._method = method
        self.endpoint = endpoint
        self._stream = client.stream(method, endpoint)

    async def send(self, request: Request) -> None:
        """Send a request. Raises the same errors as `receive`."""
        await self._guarded(self._stream.write(request))

    async def receive(self) -> Answer:
        """Return the next response. Raises BrokenStreamError, the errors of `check_refused`, and StoreUnavailableError
        when the client is closed."""
        answer = await self._guarded(self._stream.read())
        if not isinstance(answer, self._method.answer):  # gRPC returns a marker at the end of the stream
            raise self._broken("the stream ended")
        return answer

    def end(self) -> None:
        self._stream.cancel()

    async def _guarded(self, step: Awaitable[object]) -> object:
        try:
            return await step
        except grpc.aio.AioRpcError as exc:
            check_refused(exc, self._method.path)
            raise self._broken(exc.details() or exc.code().name) from exc
        except asyncio.InvalidStateError as exc:  # the stream had already ended
            raise self._broken("the stream ended") from exc
        except asyncio.CancelledError:
            self._client.check_open()  # closing a channel cancels the tasks that wait for it
            raise

    def _broken(self, why: str) -> BrokenStreamError:
        self._client.skip_endpoint(self.endpoint)
        return BrokenStreamError(f"{self.endpoint}: {why}")
