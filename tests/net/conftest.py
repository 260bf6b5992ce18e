from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.task import Clock
from twisted.logger import capturedLogs

from hypercache.net.reactor.epoll import EpollReactor
from hypercache.net.tls.port import PortTLS
from tests.certificates import TestAuthority
from tests.net.sockets import Sockets

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence


@pytest_twisted.async_yield_fixture
async def sockets(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Sockets]:
    tls = None
    if getattr(request, "param", "") == "tls":
        tls = PortTLS(TestAuthority(tmp_path_factory.mktemp("tls")).node(1).settings(), "resp_tls", clock=Clock(), dials=True)
    opened = Sockets(tls)
    yield opened
    await opened.close()


@pytest.fixture
def epoll_loop() -> EpollReactor:
    return EpollReactor(reactor)


@pytest.fixture
def logged() -> Iterator[Sequence[dict[str, Any]]]:
    """Capture the log events of the test."""
    with capturedLogs() as events:
        yield events
