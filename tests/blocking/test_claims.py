"""A reader that is blocked in XREADGROUP with CLAIM gets an entry once that has been idle for long enough."""

from tests.blocking.routes import Route, served
from tests.blocking.test_order import ids


def with_group(name: str) -> Route:
    route = Route(name)
    route.ask("XGROUP CREATE @s g 0 MKSTREAM")
    return route


def test_an_entry_that_becomes_idle_serves_the_first_reader_that_claims(any_route: str) -> None:
    route = with_group(any_route)
    for line in ("XADD @s 1-0 f v", "XREADGROUP GROUP g gone STREAMS @s >"):
        route.ask(line)
    clients = route.block(
        *(f"XREADGROUP GROUP g c BLOCK 0 {each} STREAMS @s >" for each in ("", "CLAIM 9000", *["CLAIM 1000"] * 2))
    )
    route.cluster.run(0.7)
    assert not served(clients)
    route.cluster.run(0.4)
    assert served(clients) == [2]
    [[_, [[entry, _, idle_ms, deliveries]]]] = clients[2].replies[0]
    assert (entry, deliveries, idle_ms // 200) == (b"1-0", 1, 5)
    route.cluster.run(1.2)
    assert served(clients) == [2, 3]


def test_an_entry_that_is_delivered_during_the_wait_is_claimed_later(any_route: str) -> None:
    route = with_group(any_route)
    clients = route.block("XREADGROUP GROUP g a BLOCK 0 STREAMS @s >", "XREADGROUP GROUP g b CLAIM 500 BLOCK 0 STREAMS @s >")
    route.cluster.run(0.3)
    route.ask("XADD @s 1-0 f v")
    assert served(clients) == [0]
    route.cluster.run(0.7)
    assert ids(clients[1].replies) == [b"1-0"]


def test_a_reader_that_claims_gets_new_entries_and_its_timeout(any_route: str) -> None:
    route = with_group(any_route)
    clients = route.block(*["XREADGROUP GROUP g b CLAIM 9000 BLOCK 500 STREAMS @s >"] * 2)
    route.ask("XADD @s 1-0 f v")
    assert clients[0].replies[0][0][1] == [[b"1-0", [b"f", b"v"], 0, 0]]
    route.cluster.run(0.6)
    assert clients[1].replies == [None]
