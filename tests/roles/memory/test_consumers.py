"""The buffers of a node that its budget counts, and what ending them does."""

from typing import TYPE_CHECKING

from hypercache.changes.outbox import Change
from hypercache.limits import MIB
from hypercache.roles._memory.consumers import of_links, of_outboxes
from tests.replication.test_held_replies import Trio

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.roles._memory.consumers import Consumer


def end_largest(consumers: Iterable[Consumer]) -> int:
    largest = max(consumers, key=lambda each: each.size)
    assert largest.end is not None
    largest.end()
    return largest.size


def test_kept_replies_become_unknown() -> None:
    trio, found = Trio(), []
    link = trio.cluster.node(trio.primary).sharding.links.link_to(trio.other)
    link.reply_keeper.table.keep(7, bytes(MIB))
    assert end_largest(of_links(link.factory)) > MIB
    link.reply_keeper.table.find(7, found.append)
    assert found == [None]


def test_an_enlarged_outbox_overflows_if_it_grows_further() -> None:
    trio, change = Trio(), Change(0, 100, 0)
    replicator = trio.cluster.node(trio.primary).sharding.replication.replicator
    outbox = replicator.feeds[trio.slow].outbox
    outbox.limit_factor = 16
    assert outbox.add("default", {b"%10000d" % number: change for number in range(1000)})
    assert 10_000_000 < end_largest(of_outboxes(replicator)) < 11_000_000
    assert not outbox.add("default", {b"more": change})
    assert outbox.add("default", {b"%d" % number: change for number in range(2000)})
