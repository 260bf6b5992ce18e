"""Queries to the members over the cluster's links, so that one admin port can report on all of them."""

import inspect
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.defer import ensureDeferred, gatherResults

from hypercache.admin._limits import INSPECT_TIMEOUT_SECONDS
from hypercache.errors import CommandError, InspectionError, MessageTooLargeError, RefusedError, RequestError
from hypercache.net.peers.function_handler import FunctionHandler
from hypercache.wire import ErrorCode
from hypercache.wire.messages import GenericError, InspectRequest, InspectResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from hypercache.net.peers.factory import PeerContext
    from hypercache.net.peers.protocol import PeerLink


class Inspector:
    """Sends queries to members, and answers theirs."""

    def __init__(self, own_id: int, link_to: Callable[[int], PeerLink | None], topics: Mapping[str, Callable[..., Any]]) -> None:
        self.own_id = own_id
        # The function or coroutine function of each topic. Its keyword arguments and result are MessagePack data.
        self._topics = topics
        self._link_to = link_to

    def handler(self) -> FunctionHandler:
        """Return the handler for InspectRequest."""
        return FunctionHandler(InspectRequest.TYPE, self._respond)

    def can_query(self, node_id: int) -> bool:
        """Return whether another member is linked and answers queries."""
        link = self._link_to(node_id)
        return link is not None and link.extended

    async def query(self, node_id: int, topic: str, *, timeout: float = INSPECT_TIMEOUT_SECONDS, **arguments: Any) -> Any:
        """Return a member's result for a topic. Raises InspectionError if there is none."""
        if node_id == self.own_id:
            return await self._run(topic, arguments)
        link = self._link_to(node_id)
        if link is None:
            raise InspectionError("no link")
        if not link.extended:
            raise InspectionError("base peer")
        try:
            response = await link.request(InspectRequest(topic, msgspec.msgpack.encode(arguments)), timeout=timeout)
        except (RefusedError, MessageTooLargeError) as error:
            raise InspectionError(str(error)) from None
        except RequestError:
            raise InspectionError("no response") from None
        result = msgspec.msgpack.decode(response.result)
        if response.failed:
            raise InspectionError(result)
        return result

    async def gather(self, node_ids: Iterable[int], topic: str, **arguments: Any) -> tuple[dict[int, Any], dict[int, str]]:
        """Query several members at once. Return the results, and the error text for each member without one."""
        results: dict[int, Any] = {}
        errors: dict[int, str] = {}

        async def collect(node_id: int) -> None:
            try:
                results[node_id] = await self.query(node_id, topic, **arguments)
            except InspectionError as error:
                errors[node_id] = str(error)

        await gatherResults([ensureDeferred(collect(node_id)) for node_id in node_ids], consumeErrors=True)
        return results, errors

    async def _run(self, topic: str, arguments: dict[str, Any]) -> Any:
        function = self._topics.get(topic)
        if function is None:
            raise InspectionError(f"{topic} is not available on this member")
        try:
            result = function(**arguments)
            return await result if inspect.isawaitable(result) else result
        except CommandError as error:
            raise InspectionError(str(error)) from None

    async def _respond(self, context: PeerContext, request: InspectRequest) -> InspectResponse | GenericError:
        if not context.member:
            return GenericError(ErrorCode.NOT_AUTHORIZED, 0, "only members may inspect this node")
        try:
            arguments = msgspec.msgpack.decode(request.arguments, type=dict[str, Any])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            return InspectResponse(True, msgspec.msgpack.encode(f"malformed arguments: {error}"))
        try:
            return InspectResponse(False, msgspec.msgpack.encode(await self._run(request.topic, arguments)))
        except InspectionError as error:
            return InspectResponse(True, msgspec.msgpack.encode(str(error)))
