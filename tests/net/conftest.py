from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.logger import capturedLogs

from hypercache.net.reactor.epoll import EpollReactor
from tests.net.sockets import Doors

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence


@pytest_twisted.async_yield_fixture
async def doors() -> AsyncIterator[Doors]:
    opened = Doors()
    yield opened
    await opened.close()


@pytest.fixture
def lean() -> EpollReactor:
    return EpollReactor(reactor)


@pytest.fixture
def logged() -> Iterator[Sequence[dict[str, Any]]]:
    """Capture the log events of the test."""
    with capturedLogs() as events:
        yield events
