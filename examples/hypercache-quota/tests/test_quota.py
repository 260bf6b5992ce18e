"""Tests against three real nodes, which load the installed plug-in."""

import pytest
import pytest_twisted

from hypercache_quota import ExhaustedError, Left, Peek, Take


@pytest.mark.hypercache_node(nodes=3, tls=True, settings={"plugins.quota.units": 3})
@pytest_twisted.ensureDeferred
async def test_all_nodes_share_one_quota(hypercache_node):
    links = [await node.connect([Take, Peek]) for node in hypercache_node.nodes]
    assert [await link.request(Take("ada")) for link in links] == [Left(2), Left(1), Left(0)]
    with pytest.raises(ExhaustedError):
        await links[0].request(Take("ada"))
    assert await links[1].request(Peek("bob")) == Left(3)
