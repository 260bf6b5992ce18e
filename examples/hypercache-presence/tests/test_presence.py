"""Tests against three real nodes, which load the installed plug-in."""

import pytest
import pytest_twisted

from hypercache_presence import MESSAGES, Change, Join, Watch


@pytest.mark.hypercache_node(nodes=3, tls=True, settings={"security.auth": "unrevoked"})
@pytest_twisted.ensureDeferred
async def test_a_client_of_one_node_sees_the_user_of_another(hypercache_node):
    ada, _, watcher = [await node.connect(MESSAGES) for node in hypercache_node.nodes]
    async with watcher.stream(Watch()) as changes:
        await ada.request(Join("ada"))
        assert await anext(changes) == Change("ada", is_online=True)
        ada.retire("she leaves")
        assert await anext(changes) == Change("ada", is_online=False)
