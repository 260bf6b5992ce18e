"""Plug-in commands are routed and loaded like built-in ones, based only on their declaration."""

import random
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.config import LoadingSettings
from hypercache.resp.commands.cluster.shard_queries import share_keys
from hypercache.resp.placement import added
from hypercache.resp.replies import OK, bulk, integer, nil
from hypercache.resp.reply_scanner import elements
from hypercache.resp.shares import Shares
from hypercache.resp.table import Command, Needs, command
from hypercache.slots import SLOTS
from hypercache.storage_tier.loading.read_through import OriginSource
from hypercache.wire.messages import CommandReply
from tests.resp.exchange import NOW_MS, EngineClient, request
from tests.routing.routes import RouterNet
from tests.routing.test_forwarding_hostile import handled
from tests.storage_tier.loading.test_loading import Origin

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.placement import Part
    from hypercache.resp.session import Session


@command("plug.trim", arity=-3, flags="write", keys=(2, -1, 1), group="plug", summary="Cuts values to a length.", joiner=added)
def trim(session: Session, args: list[bytes]) -> bytes:
    """Truncate the values, and return the number of keys that exist."""
    store, length = session.store, int(args[1])
    there = [key for key in args[2:] if store.contains(key)]
    for key in there:
        store.replace(key, (store.get(key) or b"")[:length])
    return integer(len(there))


@command("plug.reverse", arity=2, flags="readonly", keys=(1, 1, 1), group="plug", summary="Returns a value backwards.")
def reverse(session: Session, args: list[bytes]) -> bytes:
    """Return the reversed value."""
    value = session.store.get(args[1])
    return nil(session.resp) if value is None else bulk(value[::-1])


@command(
    "plug.fill",
    arity=-3,
    flags="write",
    keys=(1, 1, 1),
    group="plug",
    summary="Sets a value to a row of one character.",
    needs=Needs.NOTHING,
    options={b"longer": Needs.VALUE},
)
def fill(session: Session, args: list[bytes]) -> bytes:
    """Set the value. With LONGER, only if that makes it longer."""
    if len(args) == 3 or len(session.store.get(args[1]) or b"") < int(args[2]):
        session.store.put(args[1], b"-" * int(args[2]))
    return OK


def _counted(session: Session, args: list[bytes]) -> Shares:
    return Shares(
        share_keys, [b"0", b"%d" % SLOTS, args[1]], lambda replies: integer(sum(len(elements(reply)) for reply in replies))
    )


@command("plug.count", arity=2, flags="readonly", group="plug", summary="Counts the keys that match.", shares=_counted)
def count(session: Session, args: list[bytes]) -> bytes:
    """Never runs in a multi-node cluster."""
    raise AssertionError


def test_multi_slot_command_sends_leading_arguments_to_all_nodes() -> None:
    net = RouterNet(3, commands=[trim])
    keys = [net.key_of(node) for node in (1, 2, 3)]
    client = net.nodes[1].client()
    for key in keys:
        client.run("set", key, "a long value")
    assert client.run("PLUG.TRIM", 6, *keys, "missing") == b":3\r\n"
    assert [node.store.get(key) for node, key in zip(net.nodes.values(), keys, strict=True)] == [b"a long"] * 3


def test_multi_slot_command_sends_trailing_arguments_to_all_nodes() -> None:
    seen = []

    @command("plug.last", arity=-3, flags="readonly", keys=(1, -2, 1), group="plug", summary="", joiner=added)
    def last(session: Session, args: list[bytes]) -> bytes:
        seen.append(args[-1])
        return integer(len(args) - 2)

    net = RouterNet(2, commands=[last])
    assert net.nodes[1].client().run("plug.last", net.key_of(1), net.key_of(2), net.key_of(2, 1), "end") == b":3\r\n"
    assert seen == [b"end", b"end"]


def test_command_can_cover_all_slots_of_a_store() -> None:
    net = RouterNet(3, commands=[count])
    client = net.nodes[2].client()
    for number in range(20):
        client.run("set", f"it:{number}", "v")
        client.run("set", f"other:{number}", "v")
    assert client.run("plug.count", "it:*") == b":20\r\n"


def test_forwarded_keyless_command_runs_only_if_cluster_wide() -> None:
    def declared(name: str, *, cluster_wide: bool) -> Command:
        declare = command(name, arity=1, flags="fast", group="plug", summary="", cluster_wide=cluster_wide)
        return declare(lambda session, args: OK)

    node = RouterNet(1, commands=[declared("plug.all", cluster_wide=True), declared("plug.own", cluster_wide=False)]).nodes[1]
    assert handled(node, request("plug.all")) == CommandReply(OK)
    assert handled(node, request("plug.own")).replies.startswith(b"-ERR unknown command 'plug.own'")
    assert handled(node, request("hypercache.store", "help")).replies.startswith(b"*")


def loaded() -> tuple[EngineClient, Origin]:
    """Return a client of a node that has the plug-in's commands and an origin."""
    client, origin = EngineClient(), Origin()
    client.server.table = client.server.table.extended([reverse, fill])
    client.connect()
    loading = OriginSource(
        origin,
        LoadingSettings(ttl=10.0),
        keyspace=client.keyspace,
        clock=Clock(),
        wall=lambda: NOW_MS / 1000,
        rng=random.Random(1),
        changed=lambda: None,
    )
    loading.attach()
    return client, origin


def test_value_is_loaded_before_the_command_reads_it() -> None:
    client, origin = loaded()
    assert client.run("plug.reverse", "a") == b""
    origin.open[b"a"].callback(b"loaded")
    assert client.raw(b"") == b"$6\r\ndedaol\r\n"


def test_needs_nothing_skips_loading_unless_an_option_needs_the_value() -> None:
    client, origin = loaded()
    assert client.run("plug.fill", "a", 3) == OK
    assert origin.keys == []
    assert client.run("plug.fill", "b", 3, "longer") == b""
    origin.open[b"b"].callback(b"loaded")
    assert client.raw(b"") == OK
    assert client.run("get", "b") == b"$6\r\nloaded\r\n"


def _broken(parts: Sequence[Part], replies: Sequence[bytes]) -> bytes:
    raise ValueError("a bug")


def _broken_shares(session: Session, args: list[bytes]) -> Shares:
    raise ValueError("a bug")


def _broken_join(session: Session, args: list[bytes]) -> Shares:
    return Shares(share_keys, [b"0", b"1", b"*"], lambda replies: _broken([], replies))


@pytest.mark.parametrize(
    "facts",
    [{"keys": (1, -1, 1), "joiner": _broken}, {"shares": _broken_shares}, {"shares": _broken_join}],
    ids=["joiner", "shares", "their join"],
)
def test_exception_in_splitting_or_joining_is_an_error_reply_and_reported(facts: Any) -> None:
    @command("plug.broken", arity=-1, flags="readonly", group="plug", summary="", **facts)
    def broken(session: Session, args: list[bytes]) -> bytes:
        return OK

    net = RouterNet(2, commands=[broken])
    node = net.nodes[1]
    client = node.client()
    assert client.run("plug.broken", net.key_of(1), net.key_of(2)) == b"-ERR internal error, see the node's log\r\n"
    assert [str(failure) for failure in node.failures] == ["a bug"]
    assert client.run("ping") == b"+PONG\r\n"


def test_plugin_command_with_shares_applies_to_all_slots() -> None:
    assert count.everywhere
    assert not trim.everywhere
