"""The waits that a member of release 0.7.0 sends to a primary."""

from hypercache.net.peers.handlers import OneWayHandler
from hypercache.resp.replies import bulks
from hypercache.wire.messages import EndWaits, StartWait, WaitEnd, WaitUpdate, WaitUpdates
from tests.blocking.routes import Route


def test_the_primary_returns_them_without_running_the_command() -> None:
    route, updates = Route("unsharded node"), list[WaitUpdate]()
    port = route.cluster.node(route.via).cluster_port
    port.add_handler(OneWayHandler(WaitUpdates, lambda _, message: updates.extend(message.updates)))
    route.ask("RPUSH @k v")
    link, request = port.link_to(route.primary), bulks([each.encode() for each in route.words("BLPOP @k 0")])
    for message in (StartWait(2, 0, 7, 1, 0, "default", "", b"", request), EndWaits((WaitEnd(1, 8),))):
        route.cluster.world.machines[route.via].call_soon(link.send, message)
    route.cluster.wait(lambda: len(updates) == 2)
    assert ([(each.status, each.token, each.reply) for each in updates], route.ask("LLEN @k")) == ([(4, 7, b""), (4, 8, b"")], 1)
