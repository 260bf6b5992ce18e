from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from tests.released.nodes import Node


@pytest.fixture
def start() -> Iterator[Callable[..., None]]:
    """Return a function that starts nodes and waits until they serve; what still runs at the end of the test is killed."""
    started: list[Node] = []

    def begin(*nodes: Node) -> None:
        started.extend(nodes)
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()

    yield begin
    for node in started:
        node.kill()
