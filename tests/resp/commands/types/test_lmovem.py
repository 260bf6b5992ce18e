"""LMOVEM. The expected replies are those of Redis 8.10."""

import pytest

from hypercache.cluster.control.features import unsupported_features
from hypercache.raft_stores.command_replay import Replayer
from tests.core.test_deltas import logging_node, pass_on, replica_of
from tests.resp.commands.types.test_hash_expiry import run
from tests.resp.data_commands import expanded
from tests.resp.exchange import EngineClient


@pytest.fixture
def client() -> EngineClient:
    client = EngineClient()
    for line in ("rpush l 1 2 3 4", "rpush m x", "set s v"):
        run(client, line)
    return client


@pytest.mark.parametrize(
    ("arguments", "reply", "source", "other"),
    [
        ("m left right", "1", "2 3 4", "x 1"),
        ("m left left count 3 obo", "3 2 1", "4", "3 2 1 x"),
        ("m left left count 3 bulk", "1 2 3", "4", "1 2 3 x"),
        ("m left right count 3 obo", "1 2 3", "4", "x 1 2 3"),
        ("m left right count 3 bulk", "1 2 3", "4", "x 1 2 3"),
        ("m right left count 3 obo", "2 3 4", "1", "2 3 4 x"),
        ("m right left count 3 bulk", "2 3 4", "1", "2 3 4 x"),
        ("m right right count 3 obo", "4 3 2", "1", "x 4 3 2"),
        ("m right right exactly 3 bulk", "2 3 4", "1", "x 2 3 4"),
        ("m left right count 9 bulk", "1 2 3 4", "", "x 1 2 3 4"),
        ("m left right exactly 9 bulk", "", "1 2 3 4", "x"),
        ("l left left count 3 obo", "3 2 1", "3 2 1 4", "x"),
        ("l left right count 3 bulk", "1 2 3", "4 1 2 3", "x"),
    ],
)
def test_elements_are_moved_in_the_given_order(client: EngineClient, arguments: str, reply: str, source: str, other: str) -> None:
    assert [run(client, each) for each in (f"lmovem l {arguments}", "lrange l 0 -1", "lrange m 0 -1")] == [reply, source, other]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ("s left left", "WRONGTYPE"),
        ("m left left count 2", "syntax error"),
        ("m left left some 2 obo", "syntax error"),
        ("m left left count 2 any", "syntax error"),
        ("m left left count 0 obo", "count should be greater than 0"),
    ],
)
def test_refused_move_changes_nothing(client: EngineClient, arguments: str, error: str) -> None:
    assert error in run(client, f"lmovem l {arguments}")
    assert run(client, "lrange l 0 -1") == "1 2 3 4"


def test_command_requires_feature_level_8(client: EngineClient) -> None:
    client.server.set_unsupported(unsupported_features(7))
    assert "require feature level 8" in run(client, "lmovem l m left left")


def test_replica_repeats_a_move_within_a_large_list_or_out_of_it() -> None:
    node, client = logging_node("list")
    replica = replica_of(node)
    for line in expanded("lmovem k <k other> <left right> <left right> count 3 <obo bulk>"):
        assert len(run(client, line).split()) == 3
        pass_on(node.store, replica.store, Replayer(lambda *_: None).replay)
        assert list(replica.store.peek(b"k")) == list(node.store.peek(b"k"))
