"""Which waiters a change serves, and in which order."""

from typing import Any

import pytest

from tests.blocking.routes import Route, served


def ids(replies: list[Any]) -> list[bytes]:
    return [entry[0] for reply in replies for _, entries in reply for entry in entries]


@pytest.mark.medium
def test_each_group_serves_its_consumers_in_order(any_route: str) -> None:
    route = Route(any_route)
    for group in "ab":
        route.ask(f"XGROUP CREATE @s {group} $ MKSTREAM")
    clients = route.block(*(f"XREADGROUP GROUP {'ab'[number % 2]} c{number} COUNT 1 BLOCK 0 STREAMS @s >" for number in range(16)))
    route.ask("XADD @s 1-0 f v")
    assert served(clients) == [0, 1]
    route.writer.send_all(*(route.words(f"XADD @s {number}-0 f v") for number in range(2, 8)))
    route.cluster.run(0.2)
    assert [ids(client.replies) for client in clients] == [*([b"%d-0" % (number // 2 + 1)] for number in range(14)), [], []]


def test_xread_serves_all_clients_whose_id_is_passed(any_route: str) -> None:
    route = Route(any_route)
    clients = route.block(*(f"XREAD BLOCK 0 STREAMS @s {after}" for after in ("9", "$", "5-0", "+", "0", "$", "4-7")))
    clients += route.block("XREAD BLOCK 0 STREAMS @s @other @s 9 0 1")
    route.ask("XADD @s 5-0 f v")
    assert served(clients) == [1, 3, 4, 5, 6, 7]
    route.ask("XADD @s 6-0 f v")
    assert served(clients) == [1, 2, 3, 4, 5, 6, 7]


@pytest.mark.medium
def test_a_group_that_is_moved_back_or_destroyed_wakes_only_its_consumers(any_route: str) -> None:
    route = Route(any_route)
    route.ask("XADD @s 1-0 f v")
    for group in "abc":
        route.ask(f"XGROUP CREATE @s {group} $")
    clients = route.block(*(f"XREADGROUP GROUP {group} c BLOCK 0 STREAMS @s >" for group in "abcabc"))
    route.ask("XGROUP SETID @s b 0")
    assert served(clients) == [1]
    route.ask("XGROUP DESTROY @s c")
    assert served(clients) == [1, 2, 5]
    assert all(str(clients[number].replies[0]).startswith("NOGROUP") for number in (2, 5))


@pytest.mark.medium
def test_readers_of_two_streams_are_all_served_once(any_route: str) -> None:
    route = Route(any_route)
    clients = route.block(*["XREAD BLOCK 0 STREAMS @a @b 0 0"] * 6, "XREAD BLOCK 0 STREAMS @b 0")
    route.writer.send_all(route.words("XADD @a 1-0 f v"), route.words("XADD @b 1-0 f v"))
    route.cluster.run(0.2)
    assert [len(client.replies) for client in clients] == [1] * 7


def test_blmove_does_not_hold_up_the_clients_that_wait_for_its_destination(any_route: str) -> None:
    route = Route(any_route)
    clients = route.block("BLMOVE @jobs @done LEFT RIGHT 0", "BRPOPLPUSH @jobs @done 0", "BLPOP @done 0", "BLPOP @done 0")
    route.ask("RPUSH @done a")
    assert served(clients) == [2]
    route.ask("RPUSH @jobs b")
    assert served(clients) == [0, 2, 3]


@pytest.mark.medium
def test_a_backlog_reaches_many_clients_in_few_round_trips() -> None:
    route = Route("unsharded proxy")
    clients = route.block(*["XREAD BLOCK 0 STREAMS @s 0"] * 64)
    route.cluster.slow_down(0.1)
    route.writer.send(*route.words("XADD @s 1-0 f v"))
    route.cluster.run(1.0)
    assert len(served(clients)) == 64
