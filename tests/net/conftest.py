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
    from pathlib import Path


@pytest_twisted.async_yield_fixture
async def sockets(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Sockets]:
    """It uses ``tmp_path``, which is therefore removed only after the Unix sockets in it have closed."""
    tls = None
    if getattr(request, "param", "") == "tls":
        (directory := tmp_path / "sockets").mkdir()
        tls = PortTLS(TestAuthority(directory).node(1).settings(), "resp_tls", clock=Clock(), dials=True)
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
