"""WAIT in whole clusters: it answers how many other nodes have what was written, and never more."""

from __future__ import annotations

import pytest

from tests.testing.asked import Asked

KEYS = [b"key:%d" % number for number in range(12)]


def write(asked: Asked, number: int = 1) -> None:
    for key in KEYS:
        asked.begin(number, b"SET", key, b"value")


@pytest.fixture
def asked() -> Asked:
    cluster = Asked(3)
    write(cluster)
    cluster.world.clock.advance(1.0)
    return cluster


@pytest.mark.parametrize("number", [1, 2, 3])
def test_wait_answers_once_the_others_have_what_was_written_through_any_node(asked: Asked, number: int) -> None:
    write(asked, number)
    assert asked.ask(number, b"WAIT", b"2", b"0") == 2


def test_where_more_copies_are_wanted_than_there_can_be_it_answers_at_once(asked: Asked) -> None:
    assert asked.ask(1, b"WAIT", b"9", b"0") == 2


def test_who_is_alone_has_no_copies() -> None:
    assert Asked(1).ask(1, b"WAIT", b"1", b"0") == 0


def test_what_a_node_that_sleeps_has_taken_is_not_counted_until_it_wakes(asked: Asked) -> None:
    asked.world.hosts[3].sleep()
    write(asked)
    late = asked.begin(1, b"WAIT", b"1", b"300")
    reply = asked.begin(1, b"WAIT", b"2", b"0")
    asked.world.clock.advance(0.6)
    assert late == [0]
    assert reply == []
    asked.world.hosts[3].wake()
    asked.world.clock.advance(1.0)
    assert reply == [2]


def test_after_a_death_what_was_written_before_counts_as_lost_once(asked: Asked) -> None:
    client = asked.client(1)
    client(b"MSET", *[part for key in KEYS for part in (key, b"value")])
    asked.world.clock.advance(1.0)
    asked.world.hosts[3].die()
    asked.world.clock.advance(5.0)
    for _ in range(2):
        replies = client(b"WAIT", b"1", b"0")
        asked.world.clock.advance(1.0)
    assert replies == [b"OK", 0, 1]
    assert asked.ask(1, b"WAIT", b"1", b"0") == 1


def test_who_waits_hears_of_a_loss(asked: Asked) -> None:
    asked.world.hosts[3].sleep()
    write(asked)
    reply = asked.begin(1, b"WAIT", b"2", b"0")
    asked.world.hosts[3].die()
    asked.world.clock.advance(5.0)
    assert reply == [0]


def test_a_copy_counts_once_it_is_acknowledged(asked: Asked) -> None:
    node = asked.world.hosts[1].node
    assert node is not None
    assert node.server.copies is not None
    asked.world.hosts[3].sleep()
    write(asked)
    asked.world.clock.advance(0.01)
    counts: list[int] = []
    node.server.copies.written.count(node.keyspace.stores["default"], 2, 0.2, counts.append)
    asked.world.clock.advance(0.5)
    assert counts == [1]
