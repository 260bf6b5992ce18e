"""How a worker's commands reach the other workers, through the supervisor."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import ensureDeferred

from hypercache.errors import RequestError
from hypercache.roles.workers._limits import WORKER_RELAY_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.roles.workers.channel import Channel

    Done = Callable[[list[bytes], str], None]


class Others:
    """Runs commands on the other workers (`hypercache.resp.contracts.OtherWorkers`)."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel

    def run(self, request: list[bytes], done: Done) -> None:
        """Run a command on the other workers."""
        ensureDeferred(self._relay("run", done, request=request))

    def configure(self, arguments: list[bytes], done: Done) -> None:
        """Apply the arguments of CONFIG SET to all processes, including future ones."""
        ensureDeferred(self._relay("configure", done, arguments=arguments))

    def reset_stats(self, done: Done) -> None:
        """Run CONFIG RESETSTAT on the other workers and on the proxy's totals."""
        ensureDeferred(self._relay("reset_stats", done))

    async def _relay(self, topic: str, done: Done, **arguments: Any) -> None:
        try:
            result, failure = await self._channel.request(topic, WORKER_RELAY_SECONDS, **arguments)
        except RequestError as error:
            result, failure = [], f"the proxy's supervisor: {error}"
        done(result, failure)
